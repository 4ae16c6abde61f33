//! Runs the fuzz targets without a fuzzer. Every saved input must pass, and the corpus must still
//! reach the code behind input validation. `fuzz` runs the same targets under libFuzzer.

#[expect(unreachable_pub, reason = "the fuzzers' crate is a library of its own")]
#[path = "../../../fuzz/src/lib.rs"]
mod targets;

mod http2_frames;
mod seeds;

use std::fs;
use std::path::PathBuf;

use targets::cluster::datagram::{Harness, source};
use tidegate_cluster::wire::Kind;

fn corpus_dir(target: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus")).join(target)
}

#[test]
fn saved_corpus_passes() {
    for (name, run_target) in targets::ALL {
        let inputs: Vec<_> =
            fs::read_dir(corpus_dir(name)).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert!(!inputs.is_empty(), "{name} has no corpus");
        for input in inputs {
            // Identifies the input if the target panics.
            println!("{}", input.display());
            run_target(&fs::read(&input).unwrap());
        }
    }
}

/// CI does not build the libFuzzer binaries, so this checks the little code that only they contain.
#[test]
fn every_target_has_a_libfuzzer_entry_point() {
    let fuzz = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz"));
    let manifest = fs::read_to_string(fuzz.join(".package/Cargo.toml")).unwrap();
    for (name, _) in targets::ALL {
        let entry = format!("name = \"{name}\"\npath = \"../fuzz_targets/");
        let (_, rest) = manifest.split_once(&entry).expect(name);
        let (module, _) = rest.split_once(".rs").unwrap();
        assert!(module.replace('/', "_").ends_with(name), "{name} runs {module}");
        let path = format!("fuzz_targets/{module}.rs");
        let call =
            format!("|bytes: &[u8]| tidegate_fuzz::{}::fuzz(bytes)", module.replace('/', "::"));
        let expected = format!("#![no_main]\nlibfuzzer_sys::fuzz_target!({call});\n");
        assert_eq!(fs::read_to_string(fuzz.join(path)).unwrap(), expected);
    }
}

#[test]
fn corpus_is_small() {
    let inputs = targets::ALL.iter().flat_map(|(name, _)| fs::read_dir(corpus_dir(name)).unwrap());
    let bytes: u64 = inputs.map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 400_000, "{bytes} bytes: `cargo fuzz cmin` keeps one input per behaviour");
}

#[test]
fn every_datagram_kind_has_seed_that_passes_validation() {
    for (index, kind) in Kind::ALL.into_iter().enumerate() {
        // Tickets are accepted only when encrypted, and the fuzzers use plaintext. `crates/cluster/tests/simulations`
        // covers corrupted ones.
        if kind == Kind::Tickets {
            assert_eq!(
                Harness::new().step(source::PEER, index as u8, &seeds::payloads(kind)[0]),
                0
            );
            continue;
        }
        let payloads = seeds::payloads(kind);
        let is_accepted =
            |payload: &Vec<u8>| Harness::new().step(source::PEER, index as u8, payload) == 1;
        assert!(
            payloads.iter().any(is_accepted),
            "no seed of the kind {} is accepted",
            kind.label()
        );
    }
}

#[test]
fn every_target_has_seeds_that_pass() {
    for (name, run_target) in targets::ALL {
        let seeds = seeds::for_target(name);
        assert!(!seeds.is_empty(), "{name} has no seeds");
        seeds.iter().for_each(|seed| run_target(seed));
    }
}

#[test]
#[ignore = "generator: writes to fuzz/corpus; run it after a wire format or configuration change"]
fn write_seeds_to_corpus() {
    for (name, _) in targets::ALL {
        fs::create_dir_all(corpus_dir(name)).unwrap();
        for (index, seed) in seeds::for_target(name).into_iter().enumerate() {
            fs::write(corpus_dir(name).join(format!("seed-{index:02}")), seed).unwrap();
        }
    }
}
