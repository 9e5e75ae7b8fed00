"""Loads the weights of a model from Hugging Face through the cache, which downloads them only once."""

from infinicache.safetensors import load

weights = load("hf://timm/resnet18.a1_in1k")

size = sum(tensor.nbytes for tensor in weights.values())
print(f"loaded {len(weights)} tensors, {size / 1e6:.0f} MB")
