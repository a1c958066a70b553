"""`throttle` holds calls back under overload, as far as `pacer` says. `throttles` has one for each class of calls."""
