//! Recognizes the names by which a loader finds a model's weights. Only [an index](super::indexes) knows its shards.

use std::collections::BTreeSet;

use super::{
    save_rules::names::{SINGLE_FILE, save_of},
    tree::split,
};

const SAFETENSORS: &str = "safetensors";
const PICKLE: &str = "bin";
const GGUF: &str = "gguf";

/// The stem of the weights in Mistral's own format.
const CONSOLIDATED: &str = "consolidated";

/// The stem of the weights of a PEFT adapter.
const ADAPTER: &str = "adapter_model";

/// The stems of PyTorch's files, each with that of the safetensors which transformers, diffusers or PEFT takes first.
const PREFERRED_STEMS: [(&str, &str); 3] = [
    ("pytorch_model", "model"),
    ("diffusion_pytorch_model", "diffusion_pytorch_model"),
    ("adapter_model", "adapter_model"),
];

/// A file that a loader looks for by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryPoint {
    pub(super) family: Family,
    pub(super) role: Role,
}

/// The forms of one variant of a model in one format, such as `model.safetensors` and its index with the shards. If
/// several are present, transformers takes the single file and diffusers the index, both without a word.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Family {
    pub(super) directory: String,
    stem: String,
    variant: Option<String>,
    extension: &'static str,
}

/// The part that an entry point has in its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Single,
    Index,
}

/// The weights that `Trainer` resumes from. Those of one kind replace each other, in any form and format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrainedWeights {
    /// A whole model.
    Model,
    /// A PEFT adapter.
    Adapter,
}

impl TrainedWeights {
    /// Returns the weights to which the file `name` of a step belongs, as a single file, an index or a shard.
    pub fn of(name: &str) -> Option<Self> {
        let family = Family::of(name)?;
        if !family.directory.is_empty() || family.variant.is_some() || family.extension == GGUF {
            return None;
        }
        match &*family.stem {
            "model" | "pytorch_model" => Some(Self::Model),
            ADAPTER => Some(Self::Adapter),
            _ => None,
        }
    }
}

impl EntryPoint {
    /// Parses one of the names that [`Family::entry_points`] returns.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (directory, file) = split(name);
        [SAFETENSORS, PICKLE].into_iter().find_map(|extension| {
            let (role, (stem, variant)) = match file.strip_suffix(".json") {
                Some(base) => (Role::Index, parse_index(base, extension)?),
                None => (Role::Single, parse_single(file, extension)?),
            };
            let family = Family {
                directory: directory.to_owned(),
                stem: stem.to_owned(),
                variant: variant.map(str::to_owned),
                extension,
            };
            Some(Self { family, role })
        })
    }
}

/// Returns the stem and the variant of `STEM[.VARIANT].EXTENSION`.
fn parse_single<'a>(file: &'a str, extension: &str) -> Option<(&'a str, Option<&'a str>)> {
    let base = file.strip_suffix(extension)?.strip_suffix('.')?;
    let (stem, variant) = match base.split_once('.') {
        Some((stem, variant)) => (stem, Some(variant)),
        None => (base, None),
    };
    let is_known = stem.ends_with("model") || stem == CONSOLIDATED;
    (is_known && !base.contains("-of-")).then_some((stem, variant))
}

/// Returns the stem and the variant of an index, given its name without `.json`.
fn parse_index<'a>(base: &'a str, extension: &str) -> Option<(&'a str, Option<&'a str>)> {
    let (stem, rest) = base.split_once(&format!(".{extension}."))?;
    if rest == "index" {
        return Some((stem, None));
    }
    let variant = rest
        .strip_prefix("index.")
        .or_else(|| rest.strip_suffix(".index"))?;
    Some((stem, Some(variant)))
}

impl Family {
    /// Returns the family of an entry point, or else the one that the name of a shard [suggests](Self::suggested_by).
    pub(super) fn of(name: &str) -> Option<Self> {
        let entry_point = EntryPoint::parse(name).map(|entry| entry.family);
        entry_point.or_else(|| Self::suggested_by(name))
    }

    /// Returns the family that a name with `-NUMBER-of-COUNT` suggests. It is a guess, for a shard whose index is not
    /// available, and must never cause a deletion.
    pub(super) fn suggested_by(name: &str) -> Option<Self> {
        let (directory, file) = split(name);
        // The name of the model may have these letters too, as in `Mixture-of-Experts`.
        let (numbered, rest) = file.rsplit_once("-of-")?;
        let (base, number) = numbered.rsplit_once('-')?;
        number.parse::<u64>().ok()?;
        // This format has no index: llama.cpp finds the parts of a model by these names.
        if extension_of(file) == GGUF {
            return Some(Self {
                directory: directory.to_owned(),
                stem: base.to_owned(),
                variant: None,
                extension: GGUF,
            });
        }
        let base = match save_of(name) {
            Some(_) => "model",
            None => base.strip_suffix(".safetensors").unwrap_or(base),
        };
        let end = rest.trim_start_matches(|character: char| character.is_ascii_digit());
        let single = EntryPoint::parse(&join(directory, &format!("{base}{end}")))?;
        Some(single.family)
    }

    /// Returns the names of the single file and of the index.
    pub(super) fn entry_points(&self) -> Vec<String> {
        let Self {
            stem, extension, ..
        } = self;
        let files = match &self.variant {
            None => vec![
                format!("{stem}.{extension}"),
                format!("{stem}.{extension}.index.json"),
            ],
            Some(variant) => vec![
                format!("{stem}.{variant}.{extension}"),
                format!("{stem}.{extension}.index.{variant}.json"),
                // Earlier releases of diffusers write this name, and later ones still read it.
                format!("{stem}.{extension}.{variant}.index.json"),
            ],
        };
        Vec::from_iter(files.iter().map(|file| join(&self.directory, file)))
    }

    /// Returns this family, and the safetensors that loaders take first if it is of PyTorch's files.
    pub(super) fn with_preferred(&self) -> Vec<Self> {
        let mut families = vec![self.clone()];
        let stems = PREFERRED_STEMS.iter().find(|(stem, _)| *stem == self.stem);
        if let Some((_, stem)) = stems
            && self.extension == PICKLE
        {
            families.push(Self {
                stem: (*stem).to_owned(),
                extension: SAFETENSORS,
                ..self.clone()
            });
        }
        families
    }

    /// Returns the entry points that a loader might take instead of one of this family's. They include its own.
    pub(super) fn rivals(&self) -> Vec<String> {
        let families = self.with_preferred();
        let mut names = Vec::from_iter(families.iter().flat_map(Self::entry_points));
        // Any stem can have an index, but only a known one has a single file.
        names.retain(|name| EntryPoint::parse(name).is_some());
        names
    }

    /// Returns the weights in Mistral's format that vLLM takes instead of this family, if that is one of transformers.
    /// They are another model, so they are no [rivals](Self::rivals).
    pub(super) fn consolidated(&self) -> Option<Self> {
        let is_default = self.variant.is_none() && matches!(&*self.stem, "model" | "pytorch_model");
        is_default.then(|| Self {
            stem: CONSOLIDATED.to_owned(),
            extension: SAFETENSORS,
            ..self.clone()
        })
    }

    /// Returns the file that `Trainer` resumes from instead of this family, if `uploaded` has only its index.
    pub(super) fn resumed_instead(&self, uploaded: &BTreeSet<String>) -> Option<String> {
        let is_default = self.variant.is_none() && self.stem == "model";
        let has_single = uploaded.contains(&join(&self.directory, SINGLE_FILE));
        (is_default && self.extension == SAFETENSORS && !has_single)
            .then(|| join(&self.directory, "pytorch_model.bin"))
    }

    /// Returns the adapters that transformers would apply to this model, or the models to which it would apply this
    /// adapter instead of its own base.
    pub(super) fn combined(&self) -> Vec<Self> {
        let stems = match &*self.stem {
            "model" | "pytorch_model" => [ADAPTER, ADAPTER],
            ADAPTER => ["model", "pytorch_model"],
            _ => return Vec::new(),
        };
        let mut families = Vec::new();
        for (stem, extension) in stems.into_iter().zip([SAFETENSORS, PICKLE]) {
            // The variant of a model does not apply to its adapter.
            families.extend(
                BTreeSet::from([None, self.variant.clone()])
                    .into_iter()
                    .map(|variant| Self {
                        directory: self.directory.clone(),
                        stem: stem.to_owned(),
                        variant,
                        extension,
                    }),
            );
        }
        families
    }

    /// Returns whether `name` has this family's format.
    pub(super) fn has_format_of(&self, name: &str) -> bool {
        extension_of(name) == self.extension
    }
}

pub(super) fn join(directory: &str, file: &str) -> String {
    match directory {
        "" => file.to_owned(),
        _ => format!("{directory}/{file}"),
    }
}

fn extension_of(name: &str) -> &str {
    name.rsplit_once('.').unwrap_or_default().1
}

/// Returns whether `name` is in `directory`, at any depth.
pub(super) fn is_below(name: &str, directory: &str) -> bool {
    name.starts_with(&join(directory, ""))
}

/// Returns whether `name` is that of an index of weights.
pub(super) fn is_index(name: &str) -> bool {
    EntryPoint::parse(name).is_some_and(|entry| entry.role == Role::Index)
}

/// Returns whether `name` has the extension of a file of tensors. No other file is a shard, whatever an index says.
pub(super) fn may_have_tensors(name: &str) -> bool {
    matches!(
        extension_of(name),
        SAFETENSORS | PICKLE | GGUF | "pt" | "pth"
    )
}

/// Returns whether `name` can belong to a [`Family`].
pub(super) fn may_be_weights(name: &str) -> bool {
    may_have_tensors(name) || is_index(name)
}

/// Returns whether `name` is that of a file which describes the weights in its directory.
pub(super) fn is_configuration(name: &str) -> bool {
    matches!(
        split(name).1,
        "config.json" | "adapter_config.json" | "model_index.json" | "params.json" | ".metadata"
    )
}

/// Ranks the files without which a model fails to load, from the one that the most loaders need.
pub(super) fn required_rank(name: &str) -> Option<u8> {
    match split(name).1 {
        "config.json" => Some(0),
        _ if is_configuration(name) => Some(1),
        _ => match EntryPoint::parse(name)?.role {
            Role::Index => Some(2),
            Role::Single => Some(3),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{
        TrainedWeights,
        TrainedWeights::{Adapter, Model},
    };

    #[test]
    fn trainer_resumes_from_the_default_variant_beside_its_state() {
        for (name, expected) in [
            ("model.safetensors", Some(Model)),
            ("model.safetensors.index.json", Some(Model)),
            ("model-00001-of-00002.safetensors", Some(Model)),
            ("model-0123456789ab-00001-of-00002.safetensors", Some(Model)),
            ("pytorch_model.bin", Some(Model)),
            ("pytorch_model-00002-of-00002.bin", Some(Model)),
            ("adapter_model.safetensors", Some(Adapter)),
            ("adapter_model.bin", Some(Adapter)),
            ("model.fp16.safetensors", None),
            ("model-00001-of-00002.gguf", None),
            ("ema/model.safetensors", None),
            ("ema_model.safetensors", None),
            ("training_args.bin", None),
        ] {
            assert_eq!(TrainedWeights::of(name), expected, "{name}");
        }
    }
}
