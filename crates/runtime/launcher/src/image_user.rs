//! Who runs a container's program, by the image's own list of users.

/// A user of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// From the image's list of users; `/` without an entry.
    pub home: String,
}

/// Why an image has no such user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("the image has no user {0:?}; use a number, or a name from its /etc/passwd")]
    User(String),
    #[error("the image has no group {0:?}; use a number, or a name from its /etc/group")]
    Group(String),
}

struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

struct Group<'a> {
    name: &'a str,
    gid: u32,
    members: &'a str,
}

impl User {
    /// Finds `name`, `uid`, `name:group`, `uid:gid` or a mixture of these, with the contents of `/etc/passwd` and
    /// `/etc/group`. An empty text is root. A number needs no entry; its group is then 0.
    ///
    /// # Errors
    /// If there is no such name.
    pub fn find(text: &str, passwd: &str, group: &str) -> Result<Self, UserError> {
        let (user, wanted) = text.split_once(':').unwrap_or((text, ""));
        let user = if user.is_empty() { "0" } else { user };
        let number = id(user);
        // A number is never a name: an image could call its root `1000`.
        let account = accounts(passwd).find(|account| match number {
            Some(uid) => account.uid == uid,
            None => account.name == user,
        });
        let Some(uid) = account.as_ref().map(|account| account.uid).or(number) else {
            return Err(UserError::User(user.to_owned()));
        };
        let mut found = Self { uid, gid: 0, groups: Vec::new(), home: "/".to_owned() };
        if let Some(account) = &account {
            found.gid = account.gid;
            if account.home.starts_with('/') {
                account.home.clone_into(&mut found.home);
            }
        }
        if !wanted.is_empty() {
            let named = || groups(group).find(|group| group.name == wanted).map(|group| group.gid);
            found.gid = id(wanted).or_else(named).ok_or_else(|| UserError::Group(wanted.to_owned()))?;
        } else if let Some(account) = &account {
            let member = |group: &Group<'_>| group.members.split(',').any(|member| member == account.name);
            found.groups = groups(group).filter(member).map(|group| group.gid).collect();
            found.groups.sort_unstable();
            found.groups.dedup();
        }
        Ok(found)
    }
}

/// A user's or group's number. The kernel uses the highest one for "unchanged".
fn id(text: &str) -> Option<u32> {
    let digits = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    text.parse().ok().filter(|id| digits && *id != u32::MAX)
}

fn accounts(passwd: &str) -> impl Iterator<Item = Account<'_>> {
    passwd.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let &[name, _, uid, gid, _, home, ..] = fields.as_slice() else { return None };
        Some(Account { name, uid: id(uid)?, gid: id(gid)?, home })
    })
}

fn groups(group: &str) -> impl Iterator<Item = Group<'_>> {
    group.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let &[name, _, gid, members, ..] = fields.as_slice() else { return None };
        Some(Group { name, gid: id(gid)?, members })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/bash\n# a comment\nbroken:x:one\n\
        redis:x:999:998::/data:/usr/sbin/nologin\n1000:x:0:0::/root:\nodd:x:7:8::relative:\n";
    const GROUP: &str =
        "root:x:0:\nredis:x:998:\nssl:x:50:postgres,redis\nvideo:x:44:redis\nstaff:x:60:red\n";

    fn found(text: &str) -> (u32, u32, Vec<u32>, String) {
        let user = User::find(text, PASSWD, GROUP).expect("a user");
        (user.uid, user.gid, user.groups, user.home)
    }

    #[test]
    fn users_are_those_of_the_image() {
        assert_eq!(found(""), (0, 0, vec![], "/root".into()));
        assert_eq!(found("redis"), (999, 998, vec![44, 50], "/data".into()));
        assert_eq!(found("999"), found("redis"));
        assert_eq!(found("redis:ssl"), (999, 50, vec![], "/data".into()));
        assert_eq!(found("redis:5"), (999, 5, vec![], "/data".into()));
        assert_eq!(found("1234"), (1234, 0, vec![], "/".into()));
        assert_eq!(found("1234:60"), (1234, 60, vec![], "/".into()));
        assert_eq!(found(":ssl"), (0, 50, vec![], "/root".into()));
        assert_eq!(found("odd"), (7, 8, vec![], "/".into()));
        assert_eq!(found("1000"), (1000, 0, vec![], "/".into()));
    }

    #[test]
    fn others_are_refused_by_name() {
        let error = |text| User::find(text, PASSWD, GROUP).unwrap_err();
        assert_eq!(error("postgres"), UserError::User("postgres".into()));
        assert_eq!(error("redis:nobody"), UserError::Group("nobody".into()));
        assert_eq!(error("4294967295"), UserError::User("4294967295".into()));
        assert_eq!(error("+5"), UserError::User("+5".into()));
        assert_eq!(User::find("7", "", "").unwrap().uid, 7);
    }
}
