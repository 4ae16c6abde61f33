use std::collections::BTreeSet;

use super::*;

fn render_page(name: &str, query: Option<&str>) -> String {
    let page = Page::find(&format!("/docs/{name}"));
    page.unwrap_or_else(|| panic!("no page `{name}`")).render(query)
}

/// Whether `page` or `page#anchor` names a page and one of its headings.
fn url_exists(url: &str) -> bool {
    let (name, anchor) = url.split_once('#').unwrap_or((url, ""));
    pages::find(name).is_some_and(|document| {
        anchor.is_empty()
            || markdown::sections(document.text).iter().any(|section| section.anchor == anchor)
    })
}

#[test]
fn headings_get_unique_anchors_and_links_stay_in_the_manual() {
    let html = markdown::render(
        "## Is it *up*, `now`?\n\n[a](operations.md#b) [c](../deploy/x) [d](#e) [i](README.md) ![f](g.png)\n\n\
         ## Is it up now\n",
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
fn table_cells_are_labeled_and_only_long_code_may_wrap() {
    let html = markdown::render(
        "| Key | \"Use\" |\n|-|-|\n| `idle_timeout` | `tidegate_access_log<dropped_total` |\n",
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
        groups.flat_map(|(_, entries)| entries).map(|entry| entry.name).collect();
    let served: BTreeSet<_> = pages::ALL.iter().map(|document| document.name).collect();
    assert_eq!(listed, served, "docs/README.md and pages.rs differ");
    let contents = render_page("", None);
    assert!(!contents.contains("Development"));
    for name in served {
        // Once in the table of contents and once in the sidebar.
        assert!(contents.matches(&format!("href=\"{name}\"")).count() >= 2, "{name}");
        let page = render_page(name, None);
        assert!(page.contains("<h1 id="), "{name}");
        assert!(page.contains(&format!("href=\"{name}\" aria-current")), "{name}");
    }
    assert_eq!(Page::find("/docs/../lb.yaml"), None);
}

#[test]
fn contents_lists_every_docs_page() {
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs")).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".md") && name != "README.md" {
            assert!(pages::CONTENTS.contains(&format!("]({name})")), "docs/README.md lacks {name}");
        }
    }
}

/// Every anchor of a released manual must still exist, or have a notice that links to its new
/// location.
#[test]
fn released_urls_resolve() {
    let mut broken = Vec::new();
    for (url, target) in moved::released_anchors() {
        if !url_exists(target.unwrap_or(url)) || target.is_some() && url_exists(url) {
            broken.push((url, target));
        }
        let (name, anchor) = url.split_once('#').unwrap();
        if target.is_some() {
            assert!(render_page(name, None).contains(&format!(" id=\"{anchor}\"")), "{url}");
        }
    }
    assert!(broken.is_empty(), "update released_anchors.txt: {broken:?}");
    assert!(moved::released_anchors().count() > 100);
}

#[test]
fn dashboard_help_links_resolve() {
    let links = crate::admin::assets::INDEX.split("href=\"docs/").skip(1);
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
        ("Graceful", "reloads#"),
        ("basic auth", "authentication#"),
        ("troubleshooting", "troubleshooting#"),
        ("CA", "tls#"),
        ("circuit breaker", "retries#"),
        ("`first_byte_timeout`", "timeouts#"),
    ] {
        let urls: Vec<_> = search::search(query).into_iter().take(3).map(|hit| hit.url).collect();
        assert!(urls.iter().any(|url| url.starts_with(page)), "{query}: {urls:?}");
    }
    assert!(search::search("sticky xyzzy").is_empty());
    assert!(render_page("search", None).contains("Enter one or more words"));
}

#[test]
fn search_query_is_html_escaped() {
    let page = render_page("search", Some("\"><img src=x>"));
    assert!(!page.contains("<img"), "{page}");
    assert!(page.contains("value=\"&quot;&gt;&lt;img src=x&gt;\""), "{page}");
}
