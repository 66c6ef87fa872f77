//! Notices changes of nftables through the kernel's notifications.

use std::os::fd::{AsFd, BorrowedFd};

use super::super::netlink::attributes::{attribute, text};
use super::super::netlink::{Payload, Socket};
use super::super::{Error, Namespace};
use super::batch::NFT_MSG_DELRULE;
use super::connect;
use super::dump::HEADER_BYTES;

/// `NFNLGRP_NFTABLES`
const GROUP: u32 = 7;

/// Receives the changes of nftables in one namespace. Its file descriptor becomes readable with each.
pub(crate) struct Monitor(Socket);

impl Monitor {
    pub(crate) fn open(namespace: &Namespace) -> Result<Self, Error> {
        let mut socket = connect(namespace)?;
        socket.subscribe(GROUP)?;
        Ok(Self(socket))
    }

    /// Whether a selected table, or one of its chains or rules, may have changed since the last call.
    /// Does not block.
    pub(crate) fn has_changes(&mut self, is_selected: impl Fn(&str) -> bool) -> bool {
        let Ok(Some(notifications)) = self.0.take_notifications() else {
            return true;
        };
        notifications.all.iter().any(|notification| {
            let Payload::Object { kind, body } = &notification.payload else {
                return false;
            };
            // The messages about tables, chains and rules have the lowest numbers.
            let table = body.get(HEADER_BYTES..).and_then(|body| attribute(body, 1));
            kind & 0xff <= NFT_MSG_DELRULE && table.is_some_and(|table| is_selected(&text(table)))
        })
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
