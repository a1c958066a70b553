"""Adapters that run the tasks of Django, Celery and Dramatiq on zraft. Each needs the extra of its name.

They use only zraft's public API, so each is also an example of it.
"""
