"""Makes a data set of the benchmark `vectors`: NAME COUNT SOURCE DIRECTORY. `scripts/vector-bench` runs it.

vectors.f32 and queries.f32 have vectors of length 1, as little-endian floats. No query is among the vectors.
nearest-P.txt has the exact answers among the vectors whose number modulo 100 is below P. It has a line for each judged
query, with the numbers of the ten nearest vectors and of all that tie with the tenth.
"""

import gzip
import importlib
import pathlib
import sys
from typing import Any, TypeAlias

# Imported by name, since the type checker runs without this package.
numpy = importlib.import_module("numpy")
Array: TypeAlias = Any

QUERIES = 2000
JUDGED_QUERIES = 400
NEAREST = 10
# Similarities tie if they differ by no more than the rounding of 32-bit floats.
TIE = 1e-6
# The descriptions that are related to another one are the nearest 64 of a sample of 8,192.
RELATED, SAMPLE = 64, 8192
# With this weight, a derived vector is about as far from its origin as a description is from the nearest other one.
SHIFT = 0.7
BATCH_VECTORS = 2000


def normalized(vectors: Array) -> Array:
    return (vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)).astype("<f4")


def images(path: pathlib.Path) -> Array:
    pixels = numpy.frombuffer(gzip.decompress(path.read_bytes()), "u1", offset=16)
    return normalized(pixels.reshape(-1, 28 * 28).astype("f4"))


def descriptions(source: pathlib.Path) -> tuple[Array, Array]:
    """The embeddings in a random order, and queries. Only a summary that occurs once becomes a query."""
    vectors = numpy.random.default_rng(0).permutation(numpy.fromfile(source / "vectors.f32", "<f4").reshape(-1, 384))
    _, firsts, counts = numpy.unique(vectors[:, :4], axis=0, return_index=True, return_counts=True)
    held_out = numpy.sort(firsts[counts == 1])[:QUERIES]
    return numpy.delete(vectors, held_out, axis=0), vectors[held_out]


def derived(real: Array, count: int) -> Array:
    """Shifts each embedding in turn by the difference of two related ones. A smaller count gives the first of these."""
    real, sample = real[:count], real[-SAMPLE:]
    batches = (real[start : start + BATCH_VECTORS] for start in range(0, len(real), BATCH_VECTORS))
    related = numpy.vstack([numpy.sort(numpy.argpartition(it @ sample.T, -RELATED)[:, -RELATED:]) for it in batches])
    draws = numpy.random.default_rng(1).integers([0, 1], RELATED, size=(count, 2))
    vectors = numpy.empty((count, real.shape[1]), "<f4")
    for start in range(0, count, BATCH_VECTORS):
        numbers = numpy.arange(start, min(count, start + BATCH_VECTORS))
        origins, (first, step) = numbers % len(real), draws[numbers].T
        difference = sample[related[origins, first]] - sample[related[origins, (first + step) % RELATED]]
        vectors[numbers] = normalized(real[origins] + SHIFT * difference)
    return vectors


def stage(name: str, real: Array, queries: Array, count: int) -> tuple[Array, Array]:
    """`replaced` has other even vectors than `initial`. `drifted` also has other odd ones, of new topics.

    The new topics are the quarter of the descriptions that lies farthest along their first principal component.
    """
    axis = numpy.linalg.eigh(numpy.cov(real[:SAMPLE].T))[1][:, -1].astype("f4")
    axis *= numpy.sign(axis[0])
    border = numpy.quantile(real @ axis, 0.75)
    old, new = real[real @ axis <= border], real[real @ axis > border]
    half = min(count // 2, len(old) // 3, len(new))
    vectors = old[: 2 * half].copy()
    asked = numpy.resize(queries[queries @ axis <= border], queries.shape)
    if name != "initial":
        vectors[::2] = old[-half:]
    if name == "drifted":
        vectors[1::2] = new[:half]
        asked[1::2] = numpy.resize(queries[queries @ axis > border], asked[1::2].shape)
    return vectors, asked


def make(name: str, count: int, source: pathlib.Path) -> tuple[Array, Array]:
    if name == "fashion":
        train, test = (images(source / f"{part}-images-idx3-ubyte.gz") for part in ("train", "t10k"))
        return train[:count], test[:QUERIES]
    real, queries = descriptions(source)
    if name == "descriptions":
        return real[:count], queries
    if name == "derived":
        return derived(real, count), queries
    if name in ("initial", "replaced", "drifted"):
        return stage(name, real, queries, count)
    sys.exit(f"There is no data set '{name}'.")


def exact_answers(vectors: Array, queries: Array) -> dict[int, str]:
    kept = {percent: numpy.flatnonzero(numpy.arange(len(vectors)) % 100 < percent) for percent in (100, 50, 1)}
    answers = dict.fromkeys(kept, "")
    for batch in numpy.array_split(queries, 4):
        for row in batch @ vectors.T:
            for percent, numbers in kept.items():
                similarities = row[numbers]
                tenth = numpy.partition(similarities, -NEAREST)[-NEAREST]
                answers[percent] += " ".join(map(str, numbers[similarities >= tenth - TIE])) + "\n"
    return answers


def main() -> None:
    name, count, source, directory = sys.argv[1], int(sys.argv[2]), pathlib.Path(sys.argv[3]), pathlib.Path(sys.argv[4])
    if count < 100 * NEAREST:
        sys.exit(f"A data set needs at least {100 * NEAREST} vectors, so that each filter keeps {NEAREST}.")
    vectors, queries = make(name, count, source)
    directory.mkdir(exist_ok=True)
    vectors.tofile(directory / "vectors.f32")
    queries.tofile(directory / "queries.f32")
    for percent, lines in exact_answers(vectors, queries[:JUDGED_QUERIES]).items():
        (directory / f"nearest-{percent}.txt").write_text(lines)


if __name__ == "__main__":
    main()
