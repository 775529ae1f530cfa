"""Stands in for a model: texts about the same animal get similar vectors."""

TEXTS = ["the cat sleeps", "a dog is barking", "birds are singing"]
DIMENSIONS = 4


def embed(text: str, **_: object) -> list[float]:
    return [*(float(animal in text) for animal in ("cat", "dog", "bird")), len(text) / 1000]
