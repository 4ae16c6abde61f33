//! Keeps the entries of a list whose file has been emptied in place, as `download > deny.txt` does if
//! the download fails. A rename or `tidegate reload` states that an empty list is intended.

pub(crate) mod saved;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_base::common::file::FileExpiry;
use tidegate_limits::NetworkList;
use tidegate_limits::request_limits::OverridePlan;
use tidegate_net::tls::MaterialError;
use tidegate_proxy::plan::auth_plan::UserFile;
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use super::expiry::{GRACE, expire};
use super::kinds::{FileError, kind_of};
use super::material::{Material, read_material, update_material};
use super::network_uses::{may_restrict, update_networks};
use super::saved_copies::Originals;
use super::{file_error, user_file};
use crate::error::Problem;
use crate::plan::Plan;
use crate::plan::digest::with_files;
use crate::watch::writes::WriteMonitor;

const HINT: &str = "write its entries again, or run `tidegate reload` if it is meant to be empty";

impl Plan {
    /// Gives each list of this new plan that has been emptied in place its entries in the `running`
    /// plan. Returns an error for each of these files.
    ///
    /// # Errors
    ///
    /// The previous overrides do not fit a limit of this plan.
    pub fn keep_emptied_lists(
        &mut self,
        running: &Plan,
        writes: &WriteMonitor,
    ) -> Result<Vec<FileError>, String> {
        let expiry = running.expiry_after(GRACE);
        let (errors, unfit) = keep(self, running, &writes.written_in_place(), expiry);
        match unfit {
            None => Ok(errors),
            Some(file) => Err(format!(
                "{} was emptied in place, and its previous entries do not fit the edited limit; \
                 {HINT}",
                file.display()
            )),
        }
    }
}

/// Restores the emptied lists of `plan` whose files are among those written `in_place`. Credentials end
/// at `expiry`. Returns the errors of the restored lists, and a file that could not be restored.
pub(super) fn keep(
    plan: &mut Plan,
    running: &Plan,
    in_place: &BTreeSet<PathBuf>,
    expiry: FileExpiry,
) -> (Vec<FileError>, Option<PathBuf>) {
    if in_place.is_empty() {
        return (Vec::new(), None);
    }
    let emptied = find_emptied(plan, |file| in_place.contains(file));
    if emptied.is_empty() {
        return (Vec::new(), None);
    }
    let previous = PreviousLists::collect(running, &emptied);
    let mut restorer = Restorer { previous, expiry, errors: Vec::new(), unfit: None };
    update_networks(plan, |material| restorer.restore(material));
    update_material(plan, |material| restorer.restore(material));
    plan.digest = with_files(plan);
    (restorer.errors, restorer.unfit)
}

fn emptied_problem(file: &Path) -> Problem {
    let file = file.display();
    Problem::new(format!("{file} was emptied in place, so its previous entries apply"), HINT)
}

/// The candidate files that are empty lists in `plan`, except network lists that only grant access.
fn find_emptied(plan: &Plan, is_candidate: impl Fn(&Path) -> bool) -> BTreeSet<PathBuf> {
    let mut emptied = BTreeSet::new();
    read_material(plan, |material| {
        let Some(file) = material.files().pop().filter(|file| is_candidate(file)) else { return };
        // A locked user or a revoked key shows that the writer has succeeded.
        let is_emptied = match &material {
            Material::Users(list) => list.users.count() == 0 && !user_file::has_entries(&file),
            Material::ApiKeys(list) => {
                list.keys.count() == 0 && list.keys.marks().as_slice().is_empty()
            }
            Material::Overrides(list) => list.from_file.is_empty(),
            Material::Networks(list) => {
                list.networks().next().is_none() && may_restrict(&plan.rules, list)
            }
            _ => false,
        };
        if is_emptied {
            emptied.insert(file);
        }
    });
    emptied
}

/// The entries that the running plan has from the emptied files. Each list has the path of its
/// original file, even if it was read from a saved copy.
#[derive(Default)]
struct PreviousLists {
    users: Vec<Arc<UserFile>>,
    keys: Vec<Arc<ApiKeyFile>>,
    networks: Vec<Arc<NetworkList>>,
    /// Limits that share a file can read it differently, so a file can have several lists.
    overrides: Vec<(PathBuf, Arc<OverridePlan>)>,
}

impl PreviousLists {
    fn collect(running: &Plan, emptied: &BTreeSet<PathBuf>) -> PreviousLists {
        let (mut lists, originals) = (PreviousLists::default(), Originals::of(running));
        read_material(running, |material| {
            let file = material.files().pop().map(|file| originals.path(&file));
            if let Some(file) = file.filter(|file| emptied.contains(file)) {
                lists.add(material, file);
            }
        });
        lists
    }

    fn add(&mut self, material: Material<'_>, path: PathBuf) {
        match material {
            Material::Users(list)
                if list.users.count() > 0 && self.users.iter().all(|known| known.path != path) =>
            {
                self.users.push(Arc::new(UserFile { path, ..UserFile::clone(list) }));
            }
            Material::ApiKeys(list) if list.keys.count() > 0 => {
                self.keys.push(Arc::new(ApiKeyFile { path, ..ApiKeyFile::clone(list) }));
            }
            Material::Networks(list) if list.networks().next().is_some() => {
                self.networks.push(match list.file() == Some(&*path) {
                    true => Arc::clone(list),
                    false => Arc::new(NetworkList::new(list.networks().collect(), Some(path))),
                });
            }
            Material::Overrides(list) if !list.from_file.is_empty() => {
                self.overrides.push((path, Arc::clone(list)));
            }
            _ => {}
        }
    }
}

/// Puts the previous entries in the place of the emptied lists.
struct Restorer {
    previous: PreviousLists,
    expiry: FileExpiry,
    errors: Vec<FileError>,
    unfit: Option<PathBuf>,
}

impl Restorer {
    fn restore(&mut self, material: Material<'_>) {
        let (kind, Some(file)) = (kind_of(&material), material.files().pop()) else { return };
        let Some(error) = self.restore_entries(material, &file) else { return };
        let error = FileError { kind, error, is_emptied: true };
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    /// Returns the error to report, or `None` if `material` stays as it is.
    fn restore_entries(&mut self, material: Material<'_>, file: &Path) -> Option<MaterialError> {
        let PreviousLists { users, keys, networks, overrides } = &mut self.previous;
        let problem = || emptied_problem(file);
        match material {
            Material::Users(list) => {
                let previous = users.iter_mut().find(|previous| previous.path == file)?;
                let mut expiry = previous.expiry;
                let error = expire(&mut expiry, self.expiry, problem());
                // All routes share one copy of the users.
                if previous.expiry != expiry {
                    Arc::make_mut(previous).expiry = expiry;
                }
                *list = Arc::clone(previous);
                Some(error)
            }
            Material::ApiKeys(list) => {
                *list = Arc::clone(keys.iter().find(|previous| previous.path == file)?);
                Some(expire(&mut Arc::make_mut(list).expiry, self.expiry, problem()))
            }
            Material::Networks(list) => {
                *list = Arc::clone(networks.iter().find(|previous| previous.file() == Some(file))?);
                Some(file_error(problem()))
            }
            Material::Overrides(list) => {
                let of_file = Vec::from_iter(overrides.iter().filter(|(path, _)| path == file));
                match of_file.iter().find(|(_, previous)| previous.syntax == list.syntax) {
                    Some((_, previous)) => {
                        Arc::make_mut(list).from_file.clone_from(&previous.from_file);
                    }
                    None => self.unfit = Some(of_file.first()?.0.clone()),
                }
                Some(file_error(problem()))
            }
            _ => None,
        }
    }
}
