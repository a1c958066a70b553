"""Serves two queues from one process. A signal stops both, and so does a fatal error in either."""

from concurrent.futures import ThreadPoolExecutor

from zraft.recipes import Queue


def serve(client, send, render):
    emails, reports = Queue(client, "emails"), Queue(client, "reports")
    with ThreadPoolExecutor() as pool:
        second = pool.submit(reports.work, render, timeout=600)
        second.add_done_callback(lambda _: emails.stop())  # after a fatal error
        try:
            emails.work(send, timeout=60, handle_signals=True)
        finally:
            reports.stop()
    second.result()
