"""The same task for each framework. Stored tasks name these functions, so never rename them."""

import os

import django
import dramatiq
from celery import Celery
from django.tasks import task
from dramatiq.results import Results
from laundry_settings import CENTURY_SECONDS

import zraft.integrations.celery  # noqa: F401 (registers zraft://)
from zraft.integrations.dramatiq import ZraftBroker, ZraftResults

os.environ["DJANGO_SETTINGS_MODULE"] = "laundry_settings"
django.setup()

app = Celery("laundry", broker="zraft://", backend="zraft://")
app.conf.result_expires = CENTURY_SECONDS

broker = ZraftBroker()
broker.add_middleware(Results(backend=ZraftResults(), result_ttl=1000 * CENTURY_SECONDS))
dramatiq.set_broker(broker)


@task(priority=10, max_attempts=2)
def wash(item):
    return f"washed {item}"


@app.task
def dry(item):
    return f"dried {item}"


@dramatiq.actor(store_results=True)
def fold(item):
    return f"folded {item}"
