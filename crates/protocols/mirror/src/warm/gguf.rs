//! Caches the manifests by which Ollama and llama.cpp find the GGUF files of a hub's repository.
//!
//! The requests are anonymous, because only public responses outlast an outage.

use std::{collections::BTreeSet, sync::Arc};

use http::{
    HeaderMap, HeaderValue,
    header::{RANGE, USER_AGENT},
};

use super::{
    client::{Client, parse},
    item::Item,
};
use crate::{digest::Digest, registry::route::is_tag};

/// The maximum number of tags besides `latest`.
const MAX_TAGS: usize = 64;

/// The maximum number of layers of a manifest. A model has a few, and one for each shard.
const MAX_LAYERS: usize = 1024;

/// A blob up to this size is a template or a configuration, which is no file of the repository.
const SMALL_BYTES: u64 = 1 << 20;

/// Returns the quantization in the name of a GGUF file, which is the tag that selects it.
fn tag_of(path: &str) -> Option<&str> {
    let name = path.rsplit('/').next()?.strip_suffix(".gguf")?;
    // A shard's name ends in `-00001-of-00003`.
    let name = match name.rsplit_once("-of-") {
        Some((start, count)) if count.parse::<u32>().is_ok() => start.rsplit_once('-')?.0,
        _ => name,
    };
    let start = name.rfind(['-', '.'])? + 1;
    let start = name[..start].strip_suffix("UD-").map_or(start, str::len);
    Some(&name[start..]).filter(|it| is_tag(it))
}

pub(super) fn has_gguf(files: &[Item]) -> bool {
    files.iter().any(|it| it.name.ends_with(".gguf"))
}

/// Caches the manifests of `files` in the model `name`, and returns the blobs that Ollama needs
/// besides them. Failures are ignored, because not every hub has manifests.
pub(super) async fn list_blobs(client: &Client, name: &str, files: &[Item]) -> Vec<Item> {
    let tags = files.iter().filter_map(|it| tag_of(&it.name));
    let tags = BTreeSet::from_iter(tags.flat_map(|it| [it.to_owned(), it.to_ascii_uppercase()]));
    let tags = tags.iter().take(MAX_TAGS).map(String::as_str);
    // The host selects the hub, even if registries are mirrored too.
    let base = format!("/v2/hf.co/{name}");
    let agent = |name| HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static(name))]);
    let first_byte = HeaderMap::from_iter([(RANGE, HeaderValue::from_static("bytes=0-0"))]);
    let (mut seen, mut blobs) = (BTreeSet::new(), Vec::new());
    for tag in ["latest"].into_iter().chain(tags) {
        let target = format!("{base}/manifests/{tag}");
        let _ = client.get_json(&target, &agent("llama-cpp")).await;
        let Ok(manifest) = client.get_json(&target, &agent("ollama")).await else {
            continue;
        };
        let manifest = parse(&manifest).unwrap_or_default();
        let layers = manifest.get("layers").items().take(MAX_LAYERS);
        for entry in Vec::from_iter(layers.chain([manifest.get("config")])) {
            let digest = entry
                .get("digest")
                .string()
                .and_then(|text| Digest::parse(&text));
            let digest = digest.map(|it| it.to_text());
            let Some(digest) = digest.filter(|it| seen.insert(it.clone())) else {
                continue;
            };
            let target = format!("{base}/blobs/{digest}");
            match entry.get("size").as_u64().unwrap_or(0) {
                size @ ..=SMALL_BYTES => blobs.push(Item {
                    digest: Some(digest.clone()),
                    name: digest,
                    size,
                    target,
                    headers: Arc::default(),
                }),
                // It shares the pages of that file, so only its description is missing.
                size if files.iter().any(|it| it.size == size) => {
                    let _ = client.get(&target, &first_byte).await;
                }
                _ => {}
            }
        }
    }
    blobs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_the_last_word_of_a_name() {
        for (path, expected) in [
            ("Model-7B-Q4_K_M.gguf", Some("Q4_K_M")),
            ("model-0.5b.q8_0.gguf", Some("q8_0")),
            ("F16/Model-F16-00001-of-00002.gguf", Some("F16")),
            ("Best-of-All-UD-IQ1_S.gguf", Some("UD-IQ1_S")),
            ("a-b/model.gguf", None),
            ("model-a b.gguf", None),
            ("model-F16.bin", None),
        ] {
            assert_eq!(tag_of(path), expected, "{path}");
        }
    }
}
