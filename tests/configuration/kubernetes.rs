//! The manifests in `deploy/kubernetes` are valid and consistent, and their configuration loads.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidegate::cli::keys;

use super::root;

/// Every object in the directory's files.
fn objects() -> Vec<Value> {
    let listed = fs::read_to_string(root().join("deploy/kubernetes/kustomization.yaml")).unwrap();
    let listed: Value = serde_yaml::from_str(&listed).unwrap();
    let mut objects = Vec::new();
    for file in listed["resources"].as_array().unwrap() {
        let path = root().join("deploy/kubernetes").join(file.as_str().unwrap());
        let text = fs::read_to_string(path).unwrap();
        // Comments before the first `---` form an empty document.
        let all = text.split("\n---\n").map(|one| serde_yaml::from_str::<Value>(one).unwrap());
        objects.extend(all.filter(Value::is_object));
    }
    objects
}

fn of_kind(kind: &str) -> Value {
    objects().into_iter().find(|object| object["kind"] == kind).expect(kind)
}

/// Validates a value against an OpenAPI 3.0 schema. Unknown fields are errors.
fn faults(schemas: &Value, schema: &Value, value: &Value, at: &str, out: &mut Vec<String>) {
    if let Some(name) = schema["$ref"].as_str() {
        let name = name.rsplit('/').next().unwrap();
        return faults(schemas, &schemas[name], value, at, out);
    }
    if let Some(kinds) = schema["oneOf"].as_array() {
        let fits = |kind: &Value| {
            let mut found = Vec::new();
            faults(schemas, kind, value, at, &mut found);
            found.is_empty()
        };
        if !kinds.iter().any(fits) {
            out.push(format!("{at}: {value} is of no kind that may stand there"));
        }
        return;
    }
    let fits = match schema["type"].as_str() {
        Some("string") => value.is_string(),
        Some("integer") => value.is_i64(),
        Some("number") => value.is_number(),
        Some("boolean") => value.is_boolean(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => true,
    };
    let listed = schema["enum"].as_array().is_none_or(|all| all.contains(value));
    if !fits || !listed {
        out.push(format!("{at}: {value} should be {schema}"));
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        faults(schemas, &schema["items"], item, &format!("{at}[{index}]"), out);
    }
    let required = schema["required"].as_array().into_iter().flatten();
    for name in required.filter_map(Value::as_str).filter(|name| value[*name].is_null()) {
        out.push(format!("{at}: lacks {name}"));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let known = schema["properties"].get(name).or(schema.get("additionalProperties"));
        match known {
            Some(schema) => faults(schemas, schema, field, &format!("{at}.{name}"), out),
            None => out.push(format!("{at}: unknown field {name}")),
        }
    }
}

fn faults_of(object: &Value) -> Vec<String> {
    let all: Value = serde_json::from_str(include_str!("kubernetes.json")).unwrap();
    let schemas = &all["components"]["schemas"];
    let version = object["apiVersion"].as_str().unwrap().replace('/', ".");
    let group = if version.contains('.') { version } else { format!("core.{version}") };
    let kind = object["kind"].as_str().unwrap();
    let schema = &schemas[format!("io.k8s.api.{group}.{kind}")];
    assert!(schema.is_object(), "no schema of {group}.{kind}");
    let mut found = Vec::new();
    faults(schemas, schema, object, kind, &mut found);
    found
}

#[test]
fn kubernetes_knows_every_field_of_the_manifests() {
    let objects = objects();
    assert_eq!(objects.len(), 5);
    for object in &objects {
        assert_eq!(faults_of(object), [""; 0]);
    }
    // Check that the schemas do detect errors.
    let mut wrong = of_kind("StatefulSet");
    wrong["spec"]["replicas"] = "three".into();
    wrong["spec"]["podManagementPolicy"] = "Random".into();
    let pod = &mut wrong["spec"]["template"]["spec"];
    pod["containers"][0]["readinesProbe"] = Value::Null;
    pod["containers"][0].as_object_mut().unwrap().remove("name");
    assert_eq!(faults_of(&wrong).len(), 4, "{:?}", faults_of(&wrong));
}

#[test]
fn what_the_manifests_name_is_there() {
    let set = of_kind("StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let names = |list: &Value| -> Vec<Value> {
        list.as_array().unwrap().iter().map(|one| one["name"].clone()).collect()
    };
    let ports = names(&container["ports"]);
    for probe in ["readinessProbe", "livenessProbe"] {
        assert!(ports.contains(&container[probe]["httpGet"]["port"]), "{probe}");
    }
    for mount in names(&container["volumeMounts"]) {
        assert!(names(&pod["volumes"]).contains(&mount), "no volume {mount}");
    }
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    assert_eq!(&set["spec"]["selector"]["matchLabels"], labels);
    assert_eq!(&of_kind("PodDisruptionBudget")["spec"]["selector"]["matchLabels"], labels);
    let mut services = objects();
    services.retain(|object| object["kind"] == "Service");
    for service in &services {
        assert_eq!(&service["spec"]["selector"], labels);
    }
    assert!(ports.contains(&services[0]["spec"]["ports"][0]["targetPort"]));
    let seed = &set["spec"]["serviceName"];
    assert!(services.iter().any(|one| one["metadata"]["name"] == *seed), "no service {seed}");
}

#[test]
fn the_configuration_of_the_pods_loads_and_its_drain_fits_their_grace() {
    let dir = tempfile::tempdir().unwrap();
    let text = of_kind("ConfigMap")["data"]["lb.yaml"].as_str().unwrap().to_owned();
    // This is the only path outside the mounted directory.
    let text = text.replace("/var/lib/tidegate", &dir.path().join("state").display().to_string());
    fs::write(dir.path().join("lb.yaml"), &text).unwrap();
    fs::write(dir.path().join("token"), "secret\n").unwrap();
    keys::generate(&dir.path().join("cluster.keys")).unwrap();
    let said = check(dir.path());
    assert!(said.contains(" 0 warnings"), "{said}");

    let seconds = |key: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(key)).expect(key);
        line.trim_start().split('s').next().unwrap().parse().unwrap()
    };
    let set = of_kind("StatefulSet");
    let grace = &set["spec"]["template"]["spec"]["terminationGracePeriodSeconds"];
    let drain = seconds("drain_delay:") + seconds("shutdown_timeout:");
    assert!(grace.as_u64().unwrap() > drain + 5, "{drain} s do not fit into {grace} s");
}

fn check(dir: &Path) -> String {
    let mut check = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    check.arg("check").arg(dir.join("lb.yaml")).env("POD_NAME", "tidegate-0");
    let done = check.output().unwrap();
    let said = [done.stdout, done.stderr].concat();
    let said = String::from_utf8(said).unwrap();
    assert!(done.status.success(), "{said}");
    said
}
