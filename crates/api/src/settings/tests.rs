//! Tests of the settings as text and on the command line.

use super::*;

#[test]
fn text_round_trips_with_its_revision() {
    let mut settings = Settings { acks: 2, across_zones: true, ..Settings::default() };
    settings.hba.push(r#"host all "a b" 10.0.0.0/8 cert"#.into());
    settings.timing.shrink_ms = 3000;
    settings.promotion = cluster::Promotion::TriggerFile;
    settings.parameters.insert("archive_command".into(), r#"cp "%p" 'x\y'"#.into());
    settings.parameters.insert("pg_stat_statements.max".into(), "100".into());
    set(&mut settings, "memory_mb", "16GB").unwrap();
    set(&mut settings, "member_parameters.db-2.auto_explain.log_analyze", "on").unwrap();
    let kept = from_text_over("acks = 1", &settings).unwrap();
    assert_eq!((kept.memory_mb, &kept.member_parameters), (16_384, &settings.member_parameters));
    assert!(from_text_over("[member_parameters]", &settings).unwrap().member_parameters.is_empty());
    let text = to_text(&settings, 41);
    assert_eq!(from_text(&text).as_ref(), Ok(&settings), "{text}");
    assert_eq!(revision_of(&text), Some(41));
    assert_eq!(from_text(""), Ok(Settings::default()));
    let plain = from_text("[parameters]\nmax_connections = 300\njit = false\n").unwrap();
    assert_eq!((&*plain.parameters["max_connections"], &*plain.parameters["jit"]), ("300", "off"));
    for (bad, says) in [
        ("ack = 1", "'ack'"),
        ("[timing]\nx = 1", "'timing.x'"),
        ("acks = \"two\"", "a whole number"),
        ("a", "TOML"),
    ] {
        assert!(from_text(bad).unwrap_err().contains(says), "{:?}", from_text(bad));
    }
}

#[test]
fn settings_are_set_by_name_and_reset_by_an_empty_value() {
    let mut s = Settings::default();
    let pairs = [
        ("Work_Mem", "8MB"),
        ("acks", "2"),
        ("timing.shrink_ms", "2500ms"),
        ("durability", "async"),
        ("across_zones", "on"),
        ("clone_rate_mb", "7"),
        ("switchover_grace_ms", "5s"),
        ("trusted_proxies", "app1, app2"),
        ("timing", "wide-area"),
    ];
    for (name, value) in pairs {
        set(&mut s, name, value).unwrap();
    }
    assert_eq!((s.parameters["work_mem"].as_str(), s.acks, s.timing.shrink_ms), ("8MB", 2, 5000));
    assert!(s.switchover_grace_ms == 5000 && s.trusted_proxies == ["app1", "app2"]);
    assert!(s.across_zones && s.durability == Durability::Async);
    for (name, _) in pairs {
        set(&mut s, name, "").unwrap();
    }
    assert_eq!(s, Settings::default());
    for (name, value) in [
        ("acks", "many"),
        ("timing.shrink", "1"),
        ("timing.shrink_ms", "1 fortnight"),
        ("durability", "much"),
        ("hba", "x"),
    ] {
        assert!(set(&mut s, name, value).is_err(), "{name}");
    }
}

#[test]
fn setting_values_parse_regardless_of_case_quoting_and_units() {
    let mut typed = Settings::default();
    for (name, value) in
        [("durability", "'Quorum_Relaxed'"), ("across_zones", "T"), ("timing.shrink_ms", "3s # x")]
    {
        set(&mut typed, name, value).unwrap();
    }
    let exact = "durability = 'quorum-relaxed'\nacross_zones = true\n[timing]\nshrink_ms = 3000";
    let loose = "durability = 'QUORUM-relaxed'\nacross_zones = 'on'\n[timing]\nshrink_ms = '3s'";
    assert_eq!([from_text(exact), from_text(loose)], [Ok(typed.clone()), Ok(typed)]);
    assert!(is_blank(" \n# acks = 2\n[parameters]\n") && !is_blank("hba = []"));
    assert!(!from_text("hba = [\"ldapbindpasswd=hush").unwrap_err().contains("hush"));
}

#[test]
fn settings_changes_with_side_effects_produce_operator_notes() {
    let mut state = ClusterState::default();
    set(&mut state.settings, "wal_level", "logical").unwrap();
    let said = |name, value| {
        let mut new = state.settings.clone();
        set(&mut new, name, value).unwrap();
        remarks(&state, &new).join(" ")
    };
    assert!(said("acks", "2").contains("acks = 2"));
    assert!(said("wal_level", "").contains("drops its logical slots"));
    assert!(said("max_wal_senders", "0").contains("max_wal_senders = 24"));
    assert_eq!(said("max_wal_senders", "50") + &said("work_mem", "8MB"), "");
}

#[test]
fn restart_order_depends_on_whether_a_limit_rises() {
    assert_eq!(RestartParameter::new("max_connections", "200", "300").leader_first, Some(false));
    assert_eq!(RestartParameter::new("max_connections", "200", "100").leader_first, Some(true));
    assert_eq!(RestartParameter::new("shared_buffers", "200", "100").leader_first, None);
}

fn after(pairs: &[(&str, &str)]) -> Settings {
    let mut settings = Settings::default();
    for (name, value) in pairs {
        set(&mut settings, name, value).unwrap();
    }
    settings
}

const SLOW: (&str, &str) = (FAILURE_DETECTION, "5s");

#[test]
fn failure_detection_is_set_and_reset() {
    assert_eq!(Ok(after(&[SLOW]).timing), Timing::default().with_failure_detection(5000));
    assert_eq!(after(&[SLOW, (FAILURE_DETECTION, "")]), Settings::default());
    for value in ["499", "61s"] {
        let why = set(&mut Settings::default(), FAILURE_DETECTION, value).unwrap_err();
        assert!([FAILURE_DETECTION, "500", "60000"].iter().all(|part| why.contains(part)), "{why}");
    }
    let steps = [("durability", "async"), SLOW, (FAILURE_DETECTION, "")];
    let (slow, reset) = (after(&steps[..2]), after(&steps));
    assert!(async_wait_remark(&slow, &reset).unwrap().contains("7700"));
    assert_eq!(async_wait_remark(&reset, &slow), None);
    let edited = to_text(&slow, 1).replace("detection_ms = 5000", "detection_ms = 500");
    assert_eq!(from_text_over(&edited, &slow), Ok(reset));
}

#[test]
fn individually_set_timing_keys_survive_a_round_trip_through_text_or_a_request() {
    for current in [
        after(&[SLOW]),
        after(&[SLOW, ("timing.shrink_ms", "9s"), ("timing.term_limit_ms", "")]),
        after(&[("timing", "wide-area")]),
        after(&[("timing", "wide-area"), SLOW]),
        after(&[("timing.suspicion_ms", "450")]),
        after(&[("timing.suspicion_ms", "600")]),
        after(&[("durability", "async"), SLOW, (FAILURE_DETECTION, "")]),
    ] {
        let text = to_text(&current, 1);
        assert_eq!(from_text_over(&text, &current).as_ref(), Ok(&current), "{text}");
        assert_eq!(from_text(&text).as_ref(), Ok(&current), "{text}");
        for failure_detection_ms in [None, Some(current.timing.suspicion_ms)] {
            let settings = Some(current.clone());
            let body = SettingsBody { settings, failure_detection_ms, from: None, dry_run: false };
            assert_eq!(body.resolve(&current).as_ref(), Ok(&current));
        }
    }
}

#[test]
fn failure_detection_in_a_file_or_request_is_idempotent() {
    let wanted = after(&[("acks", "2"), SLOW]);
    for current in [&after(&[("acks", "2")]), &wanted] {
        assert_eq!(from_text_over("acks = 2\nfailure_detection_ms = '5s'", current).as_ref(), Ok(&wanted));
        for json in
            [r#"{"failure_detection_ms":5000}"#, r#"{"failure_detection_ms":5000,"settings":{"acks":2}}"#]
        {
            let body: SettingsBody = serde_json::from_str(json).unwrap();
            assert_eq!(body.resolve(current).as_ref(), Ok(&wanted), "{json}");
        }
    }
}

#[test]
fn a_request_with_timing_keys_is_idempotent() {
    let (heartbeat, shrink) = (("timing.heartbeat_ms", "100"), ("timing.shrink_ms", "9s"));
    let (suspicion, fast) = (("timing.suspicion_ms", "600"), (FAILURE_DETECTION, "2s"));
    for (current, sent, ms, wanted) in [
        (after(&[]), after(&[heartbeat]), 5000, after(&[heartbeat, SLOW])),
        (after(&[SLOW]), after(&[SLOW]), 2000, after(&[fast])),
        (after(&[SLOW]), after(&[SLOW, shrink]), 5000, after(&[SLOW, shrink])),
        (after(&[]), after(&[suspicion]), 500, after(&[suspicion])),
    ] {
        let body =
            SettingsBody { settings: Some(sent), failure_detection_ms: Some(ms), from: None, dry_run: false };
        assert_eq!(body.resolve(&current).as_ref(), Ok(&wanted));
        assert_eq!(body.resolve(&wanted).as_ref(), Ok(&wanted));
        assert_eq!(SettingsBody { from: Some(1), ..body }.resolve(&current), Ok(wanted));
    }
}

#[test]
fn changing_failure_detection_time_keeps_the_margins_of_the_wide_area_preset() {
    let steps = [("timing", "wide-area"), (FAILURE_DETECTION, "2000"), (FAILURE_DETECTION, "")];
    let (wide, raised) = (after(&steps[..1]), after(&steps[..2]));
    assert_eq!(after(&steps), wide);
    assert_eq!((raised.timing.term_limit_ms, raised.timing.shrink_ms), (15_500, 5500));
    let edited = to_text(&wide, 1).replace("detection_ms = 1500", "detection_ms = 2000");
    assert_eq!(from_text_over(&edited, &wide), Ok(raised));
}

#[test]
fn required_compatibility_level_depends_on_the_setting_and_its_value() {
    for (key, value, level) in [
        ("promotion", "PG-ctl", None),
        ("backup.repository", "/backups", Some(4)),
        ("backup.repository", "gs://backups", Some(5)),
        ("backup.keep_days", "7", Some(5)),
        ("trusted_proxies", "app1", Some(5)),
        ("accepted_problems", "TAN0750", Some(7)),
    ] {
        assert_eq!(after(&[(key, value)]).level(), level, "{key}={value}");
    }
}
