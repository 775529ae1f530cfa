"""Makes the data of the benchmark `search` in a directory. `scripts/search-corpus` runs it.

packages.tsv has a line for each package of Debian 12: name, section, installed size, summary and description.
vectors.f32 has the summaries' embeddings in the same order: 384 little-endian floats each, of length 1.
"""

import collections
import importlib
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
MODEL = "Xenova/all-MiniLM-L6-v2"
BATCH_TEXTS = 32


def stanzas(path: pathlib.Path) -> Iterator[dict[str, str]]:
    """Reads one of APT's lists. The lines of a field are joined by tabs."""
    text = subprocess.check_output(["/usr/lib/apt/apt-helper", "cat-file", path]).decode()
    for stanza in text.strip().replace("\t", " ").replace("\n ", "\t").split("\n\n"):
        yield dict(line.partition(": ")[::2] for line in stanza.split("\n"))


def mirror() -> str:
    """The address from which this machine gets Debian's packages."""
    sites = subprocess.check_output(["apt-get", "indextargets", "--no-release-info", "--format", "$(SITE)"], text=True)
    for site in sites.split():
        if site.endswith("/debian"):
            return site
    sys.exit("APT has no Debian mirror on this machine, and the benchmark needs Debian's descriptions.")


def download_packages() -> list[list[str]]:
    """Lets APT fetch the lists into a scratch directory, so that the system's own stay as they are."""
    with tempfile.TemporaryDirectory() as scratch:
        lists = pathlib.Path(scratch, "lists")
        (lists / "partial").mkdir(parents=True)
        pathlib.Path(scratch, "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror()} bookworm main\n")
        options = [
            f"Dir::State::Lists={lists}",
            f"Dir::Cache={scratch}",
            f"Dir::Etc::SourceList={scratch}/sources.list",
            "Dir::Etc::SourceParts=-",
            "Acquire::Languages=en",
        ]
        subprocess.run(["apt-get", "update", "-qq", *(f"-o{option}" for option in options)], check=True)
        packages = {stanza["Package"]: stanza for stanza in stanzas(next(lists.glob("*_Packages*")))}
        rows = []
        for stanza in stanzas(next(lists.glob("*_Translation-en*"))):
            if package := packages.pop(stanza["Package"], None):
                summary, _, description = stanza["Description-en"].partition("\t")
                size = package.get("Installed-Size", "0")
                rows.append([package["Package"], package["Section"], size, summary, " ".join(description.split())])
        return rows


def embed(texts: list[str]) -> bytes:
    # Imported by name, since the type checker runs without these packages.
    hub, numpy, onnx, tokenizers = map(
        importlib.import_module, ["huggingface_hub", "numpy", "onnxruntime", "tokenizers"]
    )
    tokenizer = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    options = onnx.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnx.InferenceSession(hub.hf_hub_download(MODEL, "onnx/model_quantized.onnx"), options)
    encoder = tokenizer.compile()
    tokens = {text: encoder.encode(text).ids for text in texts}
    # Texts of one length need no padding.
    by_length = collections.defaultdict(list)
    for text, ids in tokens.items():
        by_length[len(ids)].append(text)
    vectors: dict[str, bytes] = {}
    for group in by_length.values():
        for start in range(0, len(group), BATCH_TEXTS):
            batch = group[start : start + BATCH_TEXTS]
            ids = numpy.array([tokens[text] for text in batch], dtype="int64")
            inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            for text, mean in zip(batch, model.run(None, inputs)[0].mean(axis=1), strict=True):
                vectors[text] = (mean / numpy.linalg.norm(mean)).astype("<f4").tobytes()
    return b"".join(vectors[text] for text in texts)


def main() -> None:
    directory = pathlib.Path(sys.argv[1])
    rows = download_packages()
    (directory / "packages.tsv").write_text("".join("\t".join(row) + "\n" for row in rows), encoding="utf-8")
    (directory / "vectors.f32").write_bytes(embed([row[3] for row in rows]))


if __name__ == "__main__":
    main()
