use serde_json::json;
use wharfie_access::Role;

use super::*;

#[test]
fn each_way_to_the_host_is_named() {
    let bind = json!({"Name": "local", "Options": {"o": "bind", "device": "/"}});
    for (key, value) in [
        ("Privileged", json!(true)),
        ("pRiViLeGeD", json!(true)),
        ("Binds", json!(["/:/host"])),
        ("Binds", json!(["data:/a", "../x:/b"])),
        (
            "Mounts",
            json!([{"Type": "bind", "Source": "/", "Target": "/host"}]),
        ),
        (
            "Mounts",
            json!([{"Type": "volume", "type": "bind", "Source": "/"}]),
        ),
        (
            "Mounts",
            json!([{"Type": "volume", "VolumeOptions": {"DriverConfig": bind}}]),
        ),
        ("VolumesFrom", json!(["other"])),
        ("VolumeDriver", json!("plugin")),
        ("Links", json!(["other:db"])),
        ("Devices", json!([{"PathOnHost": "/dev/sda"}])),
        ("DeviceCgroupRules", json!(["b *:* rwm"])),
        ("DeviceRequests", json!([{"Count": -1}])),
        ("NetworkMode", json!("host")),
        ("NetworkMode", json!("container:other")),
        ("PidMode", json!("host")),
        ("IpcMode", json!("host")),
        ("UTSMode", json!("host")),
        ("UsernsMode", json!("host")),
        ("CgroupnsMode", json!("host")),
        ("Cgroup", json!("container:other")),
        ("CgroupParent", json!("/")),
        ("CapAdd", json!(["SYS_ADMIN"])),
        ("CapAdd", json!("SYS_ADMIN")),
        ("Capabilities", json!(["CAP_SYS_ADMIN"])),
        ("SecurityOpt", json!(["seccomp=unconfined"])),
        ("MaskedPaths", json!([])),
        ("Mas\u{212a}edPaths", json!([])),
        ("ReadonlyPaths", json!([])),
        ("Runtime", json!("other")),
        (
            "Annotations",
            json!({"org.systemd.property.DevicePolicy": "'auto'"}),
        ),
        ("OomScoreAdj", json!(-1000)),
        ("LogConfig", json!({"Type": "syslog"})),
        (
            "LogConfig",
            json!({"Config": {"syslog-address": "unix:///run/x"}}),
        ),
        ("OfANewerEngine", json!(1)),
    ] {
        assert!(
            host_access(&json!({"hostconfig": {key: value}})).is_some(),
            "{key}: {value}"
        );
        // Old Engines read these fields outside of HostConfig too.
        assert!(
            shape::is_unset(&value) || host_access(&json!({key: value})).is_some(),
            "{key}"
        );
    }
    assert!(host_access(&json!({"HostConfig": {}, "hostConfig": {}})).is_some());
    assert!(host_access(&json!({"NetworkingConfig": {"EndpointsConfig": {"host": {}}}})).is_some());
    assert!(host_access(&json!([])).is_some());
}

#[test]
fn only_checked_fields_are_sent() {
    let body = json!({
        "image": "app", "Privileged": false,
        "HostConfig": {"binds": ["data:/data:ro"], "Privileged": false, "CapAdd": null, "Devices": [], "MaskedPaths": null},
        "NetworkingConfig": {"EndpointsConfig": {"own": {"Aliases": ["a"], "NetworkID": "of-another"}}},
    });
    let expected = json!({
        "Image": "app",
        "HostConfig": {"Binds": ["data:/data:ro"]},
        "NetworkingConfig": {"EndpointsConfig": {"own": {"Aliases": ["a"]}}},
    });
    assert_eq!(shape::clean(&body, shape::CREATE), Ok(expected));
    assert_eq!(host_access(&body), None);
    let found = References::of(&body);
    assert_eq!(
        (found.volumes, found.networks),
        (vec!["data".to_owned()], vec!["own".to_owned()])
    );
}

#[test]
fn references_to_a_container_become_its_id() {
    let mut body = json!({"HostConfig": {"PidMode": "container:db", "Links": ["db", "db2:x"], "VolumesFrom": ["db:ro"]}});
    references::pin_container(&mut body, "db", "cafe");
    let expected = json!({"PidMode": "container:cafe", "Links": ["cafe:db", "db2:x"], "VolumesFrom": ["cafe:ro"]});
    assert_eq!(body["HostConfig"], expected);
}

#[test]
fn secrets_and_defaults_of_an_engine_are_no_access_to_the_host() {
    let container = |source: &str| {
        let config = json!({"MaskedPaths": ["/proc/kcore"], "Runtime": "runc", "CgroupnsMode": "host", "IpcMode": "private"});
        json!({"HostConfig": config, "Mounts": [{"Type": "bind", "Source": source, "RW": false}]})
    };
    assert_eq!(
        host_access_of(&container("/run/wharfie/secrets/engine/shop-web-1.0/2")),
        None
    );
    assert!(host_access_of(&container("/run/wharfie/secrets")).is_some());
    assert!(host_access_of(&json!({"HostConfig": {"Privileged": true}})).is_some());
    assert!(host_access_of(&json!({"HostConfig": {"MaskedPaths": []}})).is_some());
}

#[test]
fn labels_of_agents_cannot_be_set() {
    let ada = Principal::new("ada", Role::Operator);
    for (key, value, forged) in [
        (OWNER_LABEL, "ada", false),
        (OWNER_LABEL, "bob", true),
        (OWNER_LABEL, "team:ada", true),
        (NODE_LABEL, "h2", false),
        (labels::TASK, "shop/web/1", true),
        (labels::REVISION, "1", true),
    ] {
        assert_eq!(
            forged_label(&ada, &json!({key: value})).is_some(),
            forged,
            "{key}={value}"
        );
    }
}

#[test]
fn builds_stay_in_their_containers() {
    let check = |raw| build_query(&Query::parse(raw).unwrap()).map(|query| query.to_string());
    assert_eq!(
        check("t=a&cgroupparent=&version=1&rm=0").unwrap(),
        "?t=a&rm=1&forcerm=1"
    );
    for raw in [
        "networkmode=none&networkmode=host",
        "networkmode=container:a",
        "cgroupparent=/",
        "version=2",
        "remote=x",
        "session=x",
    ] {
        assert!(check(raw).is_err(), "{raw}");
    }
}

#[test]
fn all_spellings_of_a_name_are_one() {
    for name in [
        "app",
        "app:latest",
        "docker.io/app",
        "index.docker.io/library/app:latest",
        "library/app",
    ] {
        assert!(image_name::replaces(name, "app"), "{name}");
    }
    assert!(!image_name::replaces("app:2", "app") && !image_name::replaces("host:5000/app", "app"));
    assert_eq!(image_name::join("app:1", "2"), "app:2");
}
