"""A helper that the program imports lazily."""

PRICES = frozendict(tea=3, cake=5)


def price_of(item):
    return PRICES[item]
