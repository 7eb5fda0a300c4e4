//! Whom each form of a connection string reaches, and with which login.

use crate::connect::Database;
use crate::hosts::Endpoint;
use crate::settings::{self, Mode};

/// Returns `SERVERS|USER|PASSWORD|DBNAME|SSLMODE`.
fn meaning(text: &str) -> Result<String, String> {
    let Database { config, tls } = Database::parse(&text.into()).map_err(|error| error.to_string())?;
    let servers: Vec<String> = Endpoint::all_of(&config)?.iter().map(Endpoint::to_string).collect();
    Ok(format!(
        "{}|{}|{}|{}|{}",
        servers.join(","),
        config.get_user().unwrap_or_default(),
        String::from_utf8_lossy(config.get_password().unwrap_or_default()),
        config.get_dbname().unwrap_or_default(),
        tls.chosen_mode().map_or("Default".to_owned(), |mode| format!("{mode:?}"))
    ))
}

#[track_caller]
fn assert_meanings(forms: &[(&str, &str)]) {
    let wrong = forms.iter().filter(|(text, expected)| meaning(text).as_deref() != Ok(expected));
    let wrong: Vec<_> = wrong.map(|(text, _)| format!("{text} means {:?}", meaning(text))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn repeated_servers_form_a_list_as_in_earlier_releases() {
    assert_meanings(&[
        ("postgres:///?host=a&host=b", "a:5432,b:5432||||Default"),
        ("host=a port=1 host=b port=2", "a:1,b:2||||Default"),
    ]);
}

#[test]
fn each_form_means_what_it_means_to_libpq() {
    assert_meanings(&[
        // The parts of a URL.
        ("postgres://db", "db:5432||||Default"),
        ("postgresql://ada:secret@db:7/shop", "db:7|ada|secret|shop|Default"),
        ("postgres://@db:/?", "db:5432||||Default"),
        ("postgres://ada:@db/", "db:5432|ada|||Default"),
        ("postgres://ada:a:b@db", "db:5432|ada|a:b||Default"),
        ("postgres://a%40corp:s%2F%3F%27%5C@%64b/my%20shop", r"db:5432|a@corp|s/?'\|my shop|Default"),
        ("postgres://ada:%FF@db", "db:5432|ada|\u{fffd}||Default"),
        ("postgres://[::1]:7,[::2],db:8/shop", "::1:7,::2:5432,db:8|||shop|Default"),
        ("postgres://%2Frun%2Fpostgresql/shop", "/run/postgresql:5432|||shop|Default"),
        // An @ that ends no credentials.
        (
            "postgres:///shop?host=db&sslmode=verify-full&password=secret&user=ada@corp",
            "db:5432|ada@corp|secret|shop|VerifyFull",
        ),
        (
            "postgres://db:7/shop?user=ada@corp&password=s@cret&sslmode=require",
            "db:7|ada@corp|s@cret|shop|Require",
        ),
        ("postgres://db/?password=secret&application_name=me@corp:1/x", "db:5432||secret||Default"),
        ("postgres://ada:secret@db?application_name=me@corp&sslmode=require", "db:5432|ada|secret||Require"),
        ("postgres://ada:secret@db:7/shop@corp", "db:7|ada|secret|shop@corp|Default"),
        ("postgres://db/shop@corp", "db:5432|||shop@corp|Default"),
        ("postgres://[::1]:7/shop@corp", "::1:7|||shop@corp|Default"),
        // A ? that begins no parameters.
        (
            "postgres://ada:a?sslmode=x%20'@db/shop?sslmode=verify-full",
            "db:5432|ada|a?sslmode=x '|shop|VerifyFull",
        ),
        ("postgres://ada:12?cret@db", "db:5432|ada|12?cret||Default"),
        // A parameter replaces what came before it.
        ("postgres://ada@db/shop?port=7", "db:7|ada||shop|Default"),
        ("postgres://a:b@c:1/d?user=ada&password=secret&host=db&dbname=shop", "db:1|ada|secret|shop|Default"),
        ("postgres:///?host=b&sslmode=disable&sslmode=require&", "b:5432||||Require"),
        ("postgres://ada:secret@db:7?password=&port=", "db:5432|ada|||Default"),
        ("postgres://:7?host=/run/postgresql", "/run/postgresql:7||||Default"),
        // Lists, and the names of parameters.
        ("postgres:///shop?host=a,b&port=1,2", "a:1,b:2|||shop|Default"),
        ("postgres://a,b?port=7", "a:7,b:7||||Default"),
        ("postgres://db?hostaddr=127.0.0.1", "db:5432 (127.0.0.1)||||Default"),
        ("postgres://db?ssl%6Dode=verify-full&u%73er=a+b", "db:5432|a+b|||VerifyFull"),
        ("postgres://db?gssencmode=disable&client_encoding=UTF-8&ssl=true", "db:5432||||Default"),
        ("postgres://db?sslmode=prefer&ssl=true", "db:5432||||Require"),
        ("postgres://db?target_session_attrs=primary&sslrootcert=system", "db:5432||||VerifyFull"),
        // Pairs.
        ("host=a,b port=1,2 user=ada@corp", "a:1,b:2|ada@corp|||Default"),
        (r"sslmode = verify-full password='a?sslmode=x \'' host=db", "db:5432||a?sslmode=x '||VerifyFull"),
        (r"user=a\ b\\ dbname='x\' host=\'other'host=db", r"db:5432|a b\||x' host='other|Default"),
        ("user=a port=2\thost=b\nuser='' password=", "b:2||||Default"),
    ]);
}

#[test]
fn harmless_forms_that_libpq_refuses_work() {
    assert_meanings(&[
        ("postgres://ada:se/cr+et=@db/shop?sslmode=require", "db:5432|ada|se/cr+et=|shop|Require"),
        ("postgres://ada:/secret@db", "db:5432|ada|/secret||Default"),
        ("postgres://ada:100%@db", "db:5432|ada|100%||Default"),
        ("postgres://db?password=secret==", "db:5432||secret==||Default"),
        (" postgres://db\n", "db:5432||||Default"),
    ]);
}

#[test]
fn asking_for_tls_keeps_the_check_of_the_certificate() {
    assert_meanings(&[("postgres://db?sslmode=verify-full&ssl=true", "db:5432||||VerifyFull")]);
}

#[test]
fn beyond_loopback_the_certificate_is_verified_unless_the_user_sets_a_mode() {
    let cases = [
        ("", None, Mode::Prefer, Mode::VerifyFull),
        ("", Some(""), Mode::Prefer, Mode::VerifyFull),
        ("sslrootcert=ca.pem", None, Mode::Prefer, Mode::VerifyFull),
        ("ssl=true", None, Mode::Require, Mode::VerifyFull),
        ("ssl=true", Some("disable"), Mode::Require, Mode::Require),
        ("ssl=true", Some("verify-full"), Mode::VerifyFull, Mode::VerifyFull),
        ("", Some("verify-full"), Mode::VerifyFull, Mode::VerifyFull),
        ("", Some("disable"), Mode::Disable, Mode::Disable),
        ("sslmode=prefer", None, Mode::Prefer, Mode::Prefer),
        ("sslmode=require", Some("disable"), Mode::Require, Mode::Require),
    ];
    for (pairs, variable, on_loopback, beyond) in cases {
        let (_, tls) = settings::read(super::parse(pairs).unwrap(), variable).unwrap();
        let modes = ["127.0.0.1", "::ffff:127.0.0.1", "192.0.2.1"]
            .map(|address| tls.mode_for(address.parse().unwrap()));
        assert_eq!(modes, [on_loopback, on_loopback, beyond], "{pairs} {variable:?}");
    }
    assert!(settings::read(Default::default(), Some("on")).unwrap_err().contains("PGSSLMODE"));
}

#[test]
fn a_wrong_or_unclear_form_is_refused_without_its_password() {
    let forms = [
        // libpq would log in at `corp`.
        ("postgres://db?password=secret&user=ada@corp", "%40"),
        ("postgres://db:7?password=secret&user=ada@corp", "%40"),
        ("postgres://db:?password=secret&user=ada@corp", "%40"),
        ("postgres://[::1]?password=secret&user=ada@corp", "%40"),
        ("postgres://?host=db&password=secret@corp", "%40"),
        // libpq would use a part of the password as a name.
        ("postgres://ada:12/secret@db", "%2F"),
        ("postgres://ada:my@secret@db", "%40"),
        ("postgres://ada@corp:secret@db", "%40"),
        ("postgres://ada:secret/x?y=z@db", "invalid name"),
        ("postgres://ada:secret", "`port`"),
        ("postgres://ada:secret@[::1", "IPv6"),
        ("postgres://ada:secret@[]", "IPv6"),
        ("postgres://ada:secret@[::1]7", "IPv6"),
        ("postgres://db?password=my&secret", "NAME=VALUE"),
        ("postgres://db?user=secret%00", "zero byte"),
        ("postgres://db?user=secret%FF", "UTF-8"),
        ("postgres://db?host%3Dsecret%20user=ada", "invalid name"),
        ("postgres://db?password=my&secret=red", "invalid name"),
        ("postgres://db?password=my&secret=%00", "invalid name"),
        ("host=db password=my secret=red", "invalid name"),
        ("postgres://db?password=secret&ssl_mode=require", "did you mean `sslmode`?"),
        ("postgres://db?password=secret&keepalives_count=3", "`keepalives_count`"),
        ("postgres://db?sslmode=secret", "invalid sslmode"),
        ("postgres://db?sslmode=", "invalid sslmode"),
        ("postgres://ada:secret@/shop", "names no host"),
        ("postgres://a,b,c?port=1,2", "one port for each host"),
        ("postgresql+psycopg2://ada:secret@db?port=1", "must begin with"),
        ("\"postgres://ada:secret@db?port=1\"", "must begin with"),
        ("host=db password='secret", "closing quote"),
        ("host=db password=my secret", "NAME=VALUE"),
        ("host=db password=my secret user=ada", "invalid name"),
    ];
    let is_right =
        |text, reason| meaning(text).is_err_and(|error| error.contains(reason) && !error.contains("secret"));
    let wrong = forms.into_iter().filter(|(text, reason)| !is_right(*text, *reason));
    let wrong: Vec<_> = wrong.map(|(text, _)| format!("{text} means {:?}", meaning(text))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn both_forms_name_the_same_files() {
    for text in [
        "postgres://db/?sslrootcert=my%20ca.pem&sslcert=ada@corp.pem&sslkey=/keys/ada",
        "host=db sslrootcert='my ca.pem' sslcert=ada@corp.pem sslkey=/keys/ada",
    ] {
        let tls = Database::parse(&text.into()).unwrap().tls;
        assert_eq!(tls.private_roots(), Some("my ca.pem".as_ref()));
        assert_eq!((tls.certificate, tls.key), (Some("ada@corp.pem".into()), Some("/keys/ada".into())));
    }
}
