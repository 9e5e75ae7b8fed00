#!/bin/sh
# Serves a model from Hugging Face with vLLM, which reads the weights from the cache.
#
#     ./serve_vllm.sh OWNER/NAME [VLLM_FLAG...]
set -eu
model=${1:?usage: serve_vllm.sh OWNER/NAME [VLLM_FLAG...]}
shift

# Optional: fetch the weights first, and keep them from being evicted, so that no later start waits for the hub.
# A gated model needs HF_TOKEN.
infinicache warm --pin "hf://$model/*.safetensors"

# The Python package adds this load format to vLLM.
exec vllm serve "$model" --load-format infinicache "$@"
