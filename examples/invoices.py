"""Tasks: invoices are charged at a bank that sometimes fails, and a report sums them up.

As a program, this charges some invoices, and waits for their receipts and for a report. In
production, a web application calls charge.enqueue(), and the workers run beside it:

    marram queue work invoices:worker --processes 4
    marram queue jobs billing
"""

import logging
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal

import marram

db = marram.open("data", shared=True)
billing = db.queue("billing", attempts=3, backoff=0.1, time_limit=60)
balances = db.typed(str, Decimal, prefix="balances/")
paid = db.typed(int, Decimal, prefix="paid/")
reports = db.typed(str, Decimal, prefix="reports/")


@dataclass
class Invoice:
    number: int
    customer: str
    amount: Decimal


@dataclass
class Receipt:
    number: int
    attempts: int


@billing.task(takes_job=True)
def charge(job: marram.Job[object], invoice: Invoice) -> Receipt:
    """A task may run twice, so this one looks whether its invoice is paid."""
    with db.lock(f"customer/{invoice.customer}"):  # the bank takes one call at a time for each
        if invoice.number not in paid:
            if invoice.number == 2 and job.attempt == 1:
                raise ConnectionError("the bank does not answer")
            balance = balances[invoice.customer] - invoice.amount
            if balance < 0:
                raise ValueError(f"{invoice.customer} cannot pay {invoice.amount}")
            with db.batch() as batch:
                balances.on(batch).put(invoice.customer, balance)
                paid.on(batch).put(invoice.number, invoice.amount)
    return Receipt(invoice.number, job.attempt)


@billing.task(keep=0)
def report(name: str) -> None:
    reports[name] = sum(paid.values(), Decimal())


worker = marram.Worker(billing, concurrency=4)
worker.schedule(report, "income", {"name": "income"}, every=1)


def main() -> None:
    balances.update({"ada": Decimal(100), "alan": Decimal(5)})
    results = [
        charge.enqueue(Invoice(1, "ada", Decimal("19.90"))),
        charge.enqueue(Invoice(2, "ada", Decimal("5.10"))),
        charge.enqueue(Invoice(3, "alan", Decimal("70.00"))),
    ]
    for result in results:
        try:
            print(result.get(timeout=60))
        except marram.TaskFailed as error:
            print(result.status, str(error).splitlines()[-1])
    for event in reports.watch(snapshot=True):
        if event.value == 25:
            print("income:", event.value, "left:", balances["ada"])
            break


if __name__ == "__main__":
    logging.disable()  # the worker would log each failure
    with db, ThreadPoolExecutor(1) as thread:
        thread.submit(worker.run)
        try:
            main()
        finally:
            worker.stop()
