"""Small models for transformers and Ollama, and the hubs that their clients need."""

import json
import math
import random
import re
import struct

from .hub import Hub, error
from .images import DOCKER, descriptor, digest, document
from .server import Reply, json_reply
from .system import MIB

WORDS = ["<unk>", "the", "mirror", "serves", "models"]


def safetensors(shapes):
    """Returns a file with tensors of these shapes, whose values are small random integers. Also returns their sum."""
    header, values, generator = {"__metadata__": {"format": "pt"}}, [], random.Random("weights")
    for name, shape in shapes.items():
        start = len(values)
        values += [generator.randrange(-3, 4) for _ in range(math.prod(shape))]
        header[name] = {"dtype": "F32", "shape": shape, "data_offsets": [4 * start, 4 * len(values)]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return struct.pack(f"<Q{len(text)}s{len(values)}f", len(text), text, *values), sum(values)


def sharded_model(seed, shards, shard_bytes):
    """Returns the files of a model with an index. Its tensors are random bytes, at most 4 MiB each."""
    files, weight_map = {"config.json": document(seed=seed)}, {}
    for shard in range(shards):
        path, header = f"model-{shard:05}.safetensors", {}
        for start in range(0, shard_bytes, 4 * MIB):
            end, name = min(shard_bytes, start + 4 * MIB), f"{shard}.{start}"
            header[name] = {"dtype": "U8", "shape": [end - start], "data_offsets": [start, end]}
            weight_map[name] = path
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % 8)
        files[path] = struct.pack("<Q", len(text)) + text + random.Random(f"{seed} {shard}").randbytes(shard_bytes)
    return files | {"model.safetensors.index.json": document(weight_map=weight_map)}


def digest_of_tensors(files):
    """Returns the digest of each tensor in the files of a model, by its name."""
    digests = {}
    for content in [content for path, content in files.items() if path.endswith(".safetensors")]:
        (length,) = struct.unpack_from("<Q", content)
        data = memoryview(content)[8 + length :]
        for name, entry in json.loads(content[8 : 8 + length]).items():
            digests[name] = digest(data[slice(*entry["data_offsets"])])
    return digests


def tiny_llama():
    """Returns the files of a model with one layer, and the sum of its weights. It has no optional files."""
    width = 16
    shapes = {"embed_tokens.weight": [len(WORDS), width], "norm.weight": [width]}
    shapes |= {f"layers.0.self_attn.{it}_proj.weight": [width, width] for it in "qkvo"}
    shapes |= {f"layers.0.mlp.{it}_proj.weight": [width, width] for it in ("gate", "up", "down")}
    shapes |= {f"layers.0.{it}_layernorm.weight": [width] for it in ("input", "post_attention")}
    weights, total = safetensors(shapes)
    config = {"model_type": "llama", "vocab_size": len(WORDS), "hidden_size": width, "intermediate_size": width}
    config |= {"num_hidden_layers": 1, "num_attention_heads": 2}
    vocabulary = {"type": "WordLevel", "vocab": {word: at for at, word in enumerate(WORDS)}, "unk_token": WORDS[0]}
    tokenizer = {"version": "1.0", "added_tokens": [], "pre_tokenizer": {"type": "Whitespace"}, "model": vocabulary}
    files = {
        "config.json": document(**config),
        "tokenizer.json": document(**tokenizer),
        "tokenizer_config.json": document(tokenizer_class="PreTrainedTokenizerFast"),
        "model.safetensors": weights,
    }
    return files, total


class OllamaImage:
    """A GGUF file as Ollama's registry stores it. `Registry.push` accepts it."""

    def __init__(self, weights):
        config, template = document(model_format="gguf"), b"{{ .Prompt }}"
        layers = {"model": weights, "template": template}
        self.manifest = document(
            schemaVersion=2,
            mediaType=DOCKER[1],
            config=descriptor(DOCKER[2], config),
            layers=[descriptor(f"application/vnd.ollama.image.{kind}", it) for kind, it in layers.items()],
        )
        self.digest = digest(self.manifest)
        self.manifests = {self.digest: (DOCKER[1], self.manifest)}
        self.blobs = {digest(it): it for it in (config, *layers.values())}


class DescribingHub(Hub):
    """A hub whose descriptions have the fields that old clients require."""

    def revision(self, *arguments):
        description = json.loads(super().revision(*arguments).body)
        return json_reply({"downloads": 0, "likes": 0, "tags": [], **description})


class GgufHub(Hub):
    """A hub that also serves the GGUF file of each public repository under /v2/."""

    def add(self, *arguments, **options):
        repository = super().add(*arguments, **options)
        for path, file in repository.commits[repository.refs["main"]].items():
            file.is_large |= path.endswith(".gguf")
        return repository

    def answer(self, request):
        route = re.fullmatch(r"/v2/([^/]+/[^/]+)/(manifests|blobs)/([^/]+)", request.path)
        if not route:
            return super().answer(request)
        name, kind, reference = route.groups()
        repository = self.repositories.get(("model", name))
        if not repository or repository.access != "public":
            return error(401, "RepoNotFound", "Repository not found")
        files = repository.commits[repository.refs["main"]]
        path = next(it for it in files if it.endswith(".gguf"))
        image = OllamaImage(files[path].content)
        if kind == "manifests":
            manifest = image.manifest
            if "llama-cpp" in request.headers.get("user-agent", ""):
                manifest = document(**json.loads(manifest), ggufFile={"rfilename": path})
            return Reply(200, {"Content-Type": "application/json"}, manifest)
        if reference not in image.blobs:
            return error(404, "EntryNotFound", "Entry not found")
        return Reply(307, {"Location": self.downloads.link(lambda: image.blobs[reference], reference[-32:])})
