//! The manifests in `deploy/kubernetes` are valid and consistent, and their configuration loads.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidegate_cli::setup::keys;

use super::root;

/// Parses every Kubernetes object in the manifests that `kustomization.yaml` lists.
fn objects() -> Vec<Value> {
    let kustomization =
        fs::read_to_string(root().join("deploy/kubernetes/kustomization.yaml")).unwrap();
    let kustomization: Value = serde_yaml::from_str(&kustomization).unwrap();
    let mut objects = Vec::new();
    for file in kustomization["resources"].as_array().unwrap() {
        let path = root().join("deploy/kubernetes").join(file.as_str().unwrap());
        let text = fs::read_to_string(path).unwrap();
        // Comments before the first `---` form an empty document.
        let documents =
            text.split("\n---\n").map(|document| serde_yaml::from_str::<Value>(document).unwrap());
        objects.extend(documents.filter(Value::is_object));
    }
    objects
}

fn find_object(kind: &str) -> Value {
    objects().into_iter().find(|object| object["kind"] == kind).expect(kind)
}

/// The names of the StatefulSet's persistent volumes.
fn claim_names(stateful_set: &Value) -> Vec<Value> {
    let claims = stateful_set["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
    claims.map(|claim| claim["metadata"]["name"].clone()).collect()
}

/// Validates a value against an OpenAPI 3.0 schema. Unknown fields are errors.
fn validate(schemas: &Value, schema: &Value, value: &Value, path: &str, errors: &mut Vec<String>) {
    if let Some(name) = schema["$ref"].as_str() {
        let name = name.rsplit('/').next().unwrap();
        return validate(schemas, &schemas[name], value, path, errors);
    }
    if let Some(alternatives) = schema["oneOf"].as_array() {
        let is_valid = |alternative: &Value| {
            let mut errors = Vec::new();
            validate(schemas, alternative, value, path, &mut errors);
            errors.is_empty()
        };
        if !alternatives.iter().any(is_valid) {
            errors.push(format!("{path}: {value} matches no alternative"));
        }
        return;
    }
    let type_matches = match schema["type"].as_str() {
        Some("string") => value.is_string(),
        Some("integer") => value.is_i64(),
        Some("number") => value.is_number(),
        Some("boolean") => value.is_boolean(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => true,
    };
    let in_enum = schema["enum"].as_array().is_none_or(|variants| variants.contains(value));
    if !type_matches || !in_enum {
        errors.push(format!("{path}: {value} should be {schema}"));
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        validate(schemas, &schema["items"], item, &format!("{path}[{index}]"), errors);
    }
    let required = schema["required"].as_array().into_iter().flatten();
    for name in required.filter_map(Value::as_str).filter(|name| value[*name].is_null()) {
        errors.push(format!("{path}: lacks {name}"));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let field_schema = schema["properties"].get(name).or(schema.get("additionalProperties"));
        match field_schema {
            Some(schema) => validate(schemas, schema, field, &format!("{path}.{name}"), errors),
            None => errors.push(format!("{path}: unknown field {name}")),
        }
    }
}

/// Validates a Kubernetes object against the schema for its API version and kind.
fn schema_errors(object: &Value) -> Vec<String> {
    let document: Value = serde_json::from_str(include_str!("kubernetes.json")).unwrap();
    let schemas = &document["components"]["schemas"];
    let version = object["apiVersion"].as_str().unwrap().replace('/', ".");
    let group = if version.contains('.') { version } else { format!("core.{version}") };
    let kind = object["kind"].as_str().unwrap();
    let schema = &schemas[format!("io.k8s.api.{group}.{kind}")];
    assert!(schema.is_object(), "no schema of {group}.{kind}");
    let mut errors = Vec::new();
    validate(schemas, schema, object, kind, &mut errors);
    errors
}

#[test]
fn manifests_match_kubernetes_schemas() {
    let mut objects = objects();
    // The end-to-end tests check the RBAC objects on a real API server.
    objects.retain(|object| {
        ["ServiceAccount", "Role", "RoleBinding"].iter().all(|kind| object["kind"] != *kind)
    });
    assert_eq!(objects.len(), 5);
    for object in &objects {
        assert_eq!(schema_errors(object), [""; 0]);
    }
    // Check that the schemas do detect errors.
    let mut invalid = find_object("StatefulSet");
    invalid["spec"]["replicas"] = "three".into();
    invalid["spec"]["podManagementPolicy"] = "Random".into();
    let pod = &mut invalid["spec"]["template"]["spec"];
    pod["containers"][0]["readinesProbe"] = Value::Null;
    pod["containers"][0].as_object_mut().unwrap().remove("name");
    assert_eq!(schema_errors(&invalid).len(), 4, "{:?}", schema_errors(&invalid));
}

/// The ports, volumes, label selectors and service name that the manifests refer to all exist.
#[test]
fn manifest_references_resolve() {
    let stateful_set = find_object("StatefulSet");
    let pod = &stateful_set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let names = |list: &Value| -> Vec<Value> {
        list.as_array().unwrap().iter().map(|item| item["name"].clone()).collect()
    };
    assert_eq!(pod["serviceAccountName"], find_object("ServiceAccount")["metadata"]["name"]);
    let ports = names(&container["ports"]);
    for probe in ["readinessProbe", "livenessProbe"] {
        assert!(ports.contains(&container[probe]["httpGet"]["port"]), "{probe}");
    }
    let volumes = [names(&pod["volumes"]), claim_names(&stateful_set)].concat();
    for mount in names(&container["volumeMounts"]) {
        assert!(volumes.contains(&mount), "no volume {mount}");
    }
    let labels = &stateful_set["spec"]["template"]["metadata"]["labels"];
    assert_eq!(&stateful_set["spec"]["selector"]["matchLabels"], labels);
    assert_eq!(&find_object("PodDisruptionBudget")["spec"]["selector"]["matchLabels"], labels);
    let mut services = objects();
    services.retain(|object| object["kind"] == "Service");
    for service in &services {
        assert_eq!(&service["spec"]["selector"], labels);
    }
    assert!(ports.contains(&services[0]["spec"]["ports"][0]["targetPort"]));
    let seed = &stateful_set["spec"]["serviceName"];
    assert!(
        services.iter().any(|service| service["metadata"]["name"] == *seed),
        "no service {seed}"
    );
}

#[test]
fn last_good_configuration_and_state_are_on_a_persistent_volume() {
    let stateful_set = find_object("StatefulSet");
    let container = &stateful_set["spec"]["template"]["spec"]["containers"][0];
    let mut args = container["args"].as_array().unwrap().iter();
    let last_good = args.find(|arg| *arg == "--last-good").and(args.next()).unwrap();
    let config_map = find_object("ConfigMap");
    let config: Value =
        serde_yaml::from_str(config_map["data"]["lb.yaml"].as_str().unwrap()).unwrap();
    for path in [last_good, &config["cluster"]["state_dir"]] {
        let path = Path::new(path.as_str().unwrap());
        let mut mounts = container["volumeMounts"].as_array().unwrap().iter();
        let mount = mounts.find(|mount| path.starts_with(mount["mountPath"].as_str().unwrap()));
        assert!(claim_names(&stateful_set).contains(&mount.unwrap()["name"]), "{path:?}");
    }
}

#[test]
fn pod_config_loads_and_drain_fits_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let text = find_object("ConfigMap")["data"]["lb.yaml"].as_str().unwrap().to_owned();
    // This is the only path outside the mounted directory.
    let text = text.replace("/var/lib/tidegate", &dir.path().join("state").display().to_string());
    let text = text.replace("# zone:", "zone:");
    fs::write(dir.path().join("lb.yaml"), &text).unwrap();
    fs::write(dir.path().join("token"), "0123456789abcdef0123456789abcdef\n").unwrap();
    assert!(text.contains("read_token_file: ./read-token"), "Prometheus needs its own token");
    fs::write(dir.path().join("read-token"), "fedcba9876543210fedcba9876543210\n").unwrap();
    keys::generate(&dir.path().join("cluster.keys")).unwrap();
    let output = run_check(dir.path());
    assert!(output.contains(" 0 warnings"), "{output}");

    let seconds = |key: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(key)).expect(key);
        line.trim_start().split('s').next().unwrap().parse().unwrap()
    };
    let stateful_set = find_object("StatefulSet");
    let pod = &stateful_set["spec"]["template"]["spec"];
    let grace = &pod["terminationGracePeriodSeconds"];
    let pre_stop = &pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"];
    let pre_stop = pre_stop.as_u64().expect("the pod must stay ready for the cloud load balancer");
    let drain = pre_stop + seconds("drain_delay:") + seconds("shutdown_timeout:");
    assert!(grace.as_u64().unwrap() > drain + 5, "{drain} s do not fit into {grace} s");
}

/// Runs `tidegate check` on `lb.yaml` in `dir`, asserts success, and returns stdout and stderr.
fn run_check(dir: &Path) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("check").arg(dir.join("lb.yaml")).env("POD_NAME", "tidegate-0");
    command.env("POD_ZONE", "eu-west-1a");
    let result = command.output().unwrap();
    let output = [result.stdout, result.stderr].concat();
    let output = String::from_utf8(output).unwrap();
    assert!(result.status.success(), "{output}");
    output
}
