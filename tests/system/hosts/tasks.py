"""The application as a task of Celery, whose broker is another database of the test's server."""

import application
from celery import Celery

BROKER = application.URL.replace("marram://", "redis://") + "/1"
celery = Celery(broker=BROKER, backend=BROKER)
celery.task(name="serve")(application.serve)
