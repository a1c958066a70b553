"""The keys of an object in the store. Nothing here needs the user's class."""
