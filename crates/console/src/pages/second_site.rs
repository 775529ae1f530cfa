//! How far the second site is behind: its line on the page, and its warning.

use dstore_client::second_site::SecondSite;

use super::warnings::{Warning, mild};

/// As for the alert `DstoreSecondSiteLags`.
const LAG_SECONDS_MAX: u64 = 60;

pub(super) fn line(site: &SecondSite) -> String {
    let SecondSite { place, nodes, nodes_down, .. } = site;
    if *nodes == 0 {
        return format!("The second site, {place}, has no node, and so no copy.");
    }
    let mut line = match site.lag_seconds {
        None => format!("The lag of the second site, {place}, is unknown."),
        Some(seconds) if site.lag_is_lower_bound => {
            format!("The second site, {place}, is at least {seconds} s behind.")
        }
        Some(seconds) => format!("The second site, {place}, is {seconds} s behind."),
    };
    line.extend((*nodes_down > 0).then(|| format!(" Nodes down there: {nodes_down} of {nodes}.")));
    line.extend(site.preparing_switch.then_some(" A switch to it has begun."));
    line
}

pub(super) fn warning(site: &SecondSite) -> Option<Warning> {
    let seconds = site.lag_seconds.filter(|seconds| *seconds > LAG_SECONDS_MAX)?;
    let what = format!("The second site, {}, may lack the writes of the last {seconds} s.", site.place);
    let advice = "The loss of the main site would lose them. Look at its nodes, and at the link between the sites.";
    Some(mild(what, advice).at_once())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_shown_as_exactly_as_it_is_known_and_a_long_one_is_a_warning() {
        let site =
            |lag_seconds| SecondSite { place: "dc=b".to_owned(), nodes: 2, lag_seconds, ..SecondSite::default() };
        assert_eq!(line(&site(Some(3))), "The second site, dc=b, is 3 s behind.");
        assert_eq!(line(&site(None)), "The lag of the second site, dc=b, is unknown.");
        assert_eq!(
            line(&SecondSite { nodes: 0, ..site(Some(0)) }),
            "The second site, dc=b, has no node, and so no copy."
        );
        let troubled = SecondSite { lag_is_lower_bound: true, nodes_down: 1, ..site(Some(70)) };
        assert_eq!(line(&troubled), "The second site, dc=b, is at least 70 s behind. Nodes down there: 1 of 2.");
        assert_eq!([None, Some(60), Some(61)].map(|lag| warning(&site(lag)).is_some()), [false, false, true]);
    }
}
