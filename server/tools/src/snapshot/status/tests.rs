//! Sizes and tables as etcd's tools print them.

use super::*;

#[test]
fn sizes_format_as_in_etcd() {
    for (bytes, text) in [
        (0, "0 B"),
        (9, "9 B"),
        (10, "10 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (20_480, "20 kB"),
        (24_576, "25 kB"),
        (9_940_000, "9.9 MB"),
        (2_147_483_648, "2.1 GB"),
    ] {
        assert_eq!(human(bytes), text);
    }
}

#[test]
fn output_formats_include_all_fields() {
    let status = Status {
        hash: 0x1c3f_0a2b,
        revision: 3,
        keys: 9,
        bytes: 24_576,
        version: "3.7.0".to_owned(),
    };
    assert_eq!(status.text(Form::Simple), "1c3f0a2b, 3, 9, 25 kB, 3.7.0\n");
    assert_eq!(
        status.text(Form::Json),
        "{\"hash\":473893419,\"revision\":3,\"totalKey\":9,\"totalSize\":24576,\
         \"version\":\"3.7.0\"}\n"
    );
    assert_eq!(
        status.text(Form::Fields),
        "\"Hash\" : 473893419\n\"Revision\" : 3\n\"Keys\" : 9\n\"Size\" : 24576\n\
         \"Version\" : 3.7.0\n"
    );
    assert_eq!(
        status.text(Form::Table),
        "┌──────────┬──────────┬────────────┬────────────┬─────────┐\n\
         │   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │\n\
         ├──────────┼──────────┼────────────┼────────────┼─────────┤\n\
         │ 1c3f0a2b │        3 │          9 │      25 kB │   3.7.0 │\n\
         └──────────┴──────────┴────────────┴────────────┴─────────┘\n"
    );
}
