use std::collections::BTreeSet;

use super::*;

fn render_page(name: &str, query: Option<&str>) -> String {
    let page = Page::find(&format!("/docs/{name}"));
    page.unwrap_or_else(|| panic!("no page `{name}`")).render(query)
}

/// Whether `page` or `page#anchor` names a page and one of its headings.
fn url_exists(url: &str) -> bool {
    let (name, anchor) = url.split_once('#').unwrap_or((url, ""));
    let Some(Page::Document(document)) = Page::find(&format!("/docs/{name}")) else {
        return false;
    };
    anchor.is_empty()
        || markdown::sections(document.text).iter().any(|section| section.anchor == anchor)
}

/// Counts like `wc -w`, so code and table syntax count too.
fn word_count(text: &str) -> usize {
    text.split_whitespace().count()
}

#[test]
fn headings_get_unique_anchors_and_links_stay_in_the_manual() {
    let html = markdown::render(
        "## Is it *up*, `now`?\n\n[a](operations.md#b) [c](../deploy/x) [d](#e) [i](README.md) ![f](g.png)\n\n\
         ## Is it up now\n",
        "",
    );
    for expected in [
        "<h2 id=\"is-it-up-now\">",
        "<h2 id=\"is-it-up-now-1\">",
        "<a href=\"operations#b\">a</a> c <a href=\"#e\">d</a> <a href=\"./\">i</a> </p>",
    ] {
        assert!(html.contains(expected), "{expected} in {html}");
    }
}

#[test]
fn links_resolve_from_the_directory_of_their_page() {
    let links = "[a](tls.md#b) [c](../tls.md) [d](reference/tls.md) [e](../README.md) [f](../internals/http.md)";
    assert_eq!(
        markdown::render(links, "reference"),
        "<p><a href=\"reference-tls#b\">a</a> <a href=\"tls\">c</a> d <a href=\"./\">e</a> f</p>\n"
    );
    assert_eq!(
        markdown::render(links, ""),
        "<p><a href=\"tls#b\">a</a> c <a href=\"reference-tls\">d</a> e f</p>\n"
    );
}

#[test]
fn table_cells_are_labeled_and_only_long_code_may_wrap() {
    let html = markdown::render(
        "| Key | \"Use\" |\n|-|-|\n| `idle_timeout` | `tidegate_access_log<dropped_total` |\n",
        "",
    );
    for expected in [
        "<td data-label=\"Key\"><code>idle_timeout</code></td>",
        "<td data-label=\"&quot;Use&quot;\"><code>tidegate_<wbr>access_<wbr>log&lt;dropped_<wbr>total</code></td>",
    ] {
        assert!(html.contains(expected), "{expected} in {html}");
    }
}

#[test]
fn every_operator_page_is_served_and_listed() {
    let groups = navigation::groups().filter(|(group, _)| *group != "Development");
    let listed: BTreeSet<_> =
        groups.flat_map(|(_, entries)| entries).map(|entry| entry.path).collect();
    let served: BTreeSet<_> = pages::all().iter().map(|document| document.path).collect();
    assert_eq!(listed, served, "docs/README.md and pages.rs differ");
    let contents = render_page("", None);
    assert!(!contents.contains("Development"));
    for name in pages::all().iter().map(pages::Document::name) {
        // Once in the table of contents and once in the sidebar.
        assert!(contents.matches(&format!("href=\"{name}\"")).count() >= 2, "{name}");
        let page = render_page(&name, None);
        assert!(page.contains("<h1 id="), "{name}");
        assert!(page.contains(&format!("href=\"{name}\" aria-current")), "{name}");
    }
    assert_eq!(Page::find("/docs/../lb.yaml"), None);
}

#[test]
fn contents_lists_every_docs_page() {
    for directory in ["", "reference/"] {
        for file in
            std::fs::read_dir(tidegate_test_support::repository().join("docs").join(directory))
                .unwrap()
        {
            let path = format!("{directory}{}", file.unwrap().file_name().display());
            if path.ends_with(".md") && path != "README.md" {
                assert!(
                    pages::contents().contains(&format!("]({path})")),
                    "docs/README.md lacks {path}"
                );
            }
        }
    }
}

/// To stay within a budget, remove repetition, or move details to the reference, which has no limit.
#[test]
fn readme_and_guides_stay_within_their_word_budgets() {
    let readme = word_count(tidegate_test_support::pages::read_page("README.md"));
    assert!(readme <= 600, "README.md has {readme} words");
    let words = |document: &pages::Document| word_count(document.text);
    let guides: usize = pages::all().iter().filter(|document| document.is_guide()).map(words).sum();
    assert!(guides < 28_000, "the guides have {guides} words");
}

#[test]
fn dashboard_help_links_resolve() {
    let links = crate::assets::INDEX.split("href=\"docs/").skip(1);
    let links: Vec<_> = links.filter_map(|rest| rest.split('"').next()).collect();
    assert!(links.len() >= 7, "{links:?}");
    for url in links {
        assert!(url.is_empty() || url_exists(url), "{url}");
    }
}

#[test]
fn search_ranks_topic_page_in_top_three() {
    for (query, page) in [
        ("sticky session", "load-balancing#"),
        ("Graceful", "upgrades#"),
        ("basic auth", "authentication#"),
        ("troubleshooting", "troubleshooting#"),
        ("client CA", "tls#"),
        ("circuit breaker", "retries#"),
        ("`first_byte_timeout`", "retries#"),
        ("upstream", "load-balancing#"),
        ("whitelist", "authentication#ip-allow-and-deny-lists"),
        ("CIDR", "authentication#ip-allow-and-deny-lists"),
        ("maintenance page", "operations#maintenance-page"),
        ("zero downtime", "upgrades#"),
        ("high availability", "failures#"),
        ("connection pool", "load-balancing#connection-pooling"),
        ("canary", "routing#"),
        ("503", "troubleshooting#"),
        ("502 bad gateway", "troubleshooting#"),
        ("maintenance mode", "operations#maintenance-page"),
        ("split_clients", "reference-equivalents#"),
        ("max_handshakes", "reference-tcp#"),
        ("why am I getting 502 bad gateway", "troubleshooting#"),
        ("send 10% of traffic to a canary", "routing#"),
        ("how do I clear the cache?", "cache#"),
        ("increase upstream timeout", "reference-recipes#increase-the-backend-timeout"),
        ("pass the real client ip to the backend", "reference-recipes#pass-the-real-client-ip"),
    ] {
        let results = search::render_results(query);
        let links = results.split("<li><a href=\"").skip(1).take(3);
        let urls: Vec<_> = links.filter_map(|rest| rest.split('"').next()).collect();
        assert!(urls.iter().any(|url| url.starts_with(page)), "{query}: {urls:?}");
    }
    assert!(render_page("search", Some("xyzzy")).contains("No section matches"));
    assert!(render_page("search", Some("max_body")).contains("<mark>max_body</mark>"));
    assert!(render_page("search", None).contains("Enter one or more words"));
}

#[test]
fn search_query_is_html_escaped() {
    let page = render_page("search", Some("\"><img src=x>"));
    assert!(!page.contains("<img"), "{page}");
    assert!(page.contains("value=\"&quot;&gt;&lt;img src=x&gt;\""), "{page}");
}
