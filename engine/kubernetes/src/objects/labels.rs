//! Writes the `__meta_kubernetes_*` labels of a Kubernetes object from its compact `Record`.

use super::field::Field;
use super::record::{Entry, Position, Record, split_key};
use super::resource::Resource;
use ringscrape_discovery::prelude::host_port;
use ringscrape_target::{LabelWriter, Object};

const PREFIX: &[u8] = b"__meta_kubernetes_";

pub(super) fn write_field(field: Field, value: &dyn Fn() -> String, out: &mut LabelWriter<'_>) {
    out.set(&[PREFIX, field.label().as_bytes()], value);
}

/// Joins host and port. Without a port it returns the bare host, even for IPv6, as Prometheus does.
pub(super) fn address(host: &str, port: &str) -> String {
    port.parse()
        .map_or_else(|_| host.to_owned(), |port| host_port(host, port))
}

impl Record {
    /// Writes the labels that all targets of the object share.
    pub(super) fn write_head(&self, out: &mut LabelWriter<'_>) {
        out.set(&[PREFIX, b"namespace"], &|| self.namespace().to_owned());
        self.write_section(Position::default(), out);
    }

    pub(super) fn write_section(&self, section: Position, out: &mut LabelWriter<'_>) {
        for entry in self.entries(section) {
            self.write_entry(&entry, out);
        }
    }

    /// Writes the labels that this object adds to the targets of a related object, as a node does
    /// for its pods.
    pub(super) fn write_attached(&self, out: &mut LabelWriter<'_>) {
        for entry in self.entries(Position::default()) {
            let is_attached = match entry.field {
                Field::Key => !self.resource.needs_metadata_only(),
                Field::Label | Field::Annotation => true,
                _ => self.resource != Resource::Service,
            };
            if is_attached {
                self.write_entry(&entry, out);
            }
        }
    }

    /// Writes the address of a pod's container port.
    pub(super) fn write_pod_address(&self, port: Position, out: &mut LabelWriter<'_>) {
        out.set(&[b"__address__"], &|| {
            address(
                self.get(Field::PodIp),
                self.get_in(port, Field::ContainerPort),
            )
        });
    }

    fn write_entry(&self, entry: &Entry<'_>, out: &mut LabelWriter<'_>) {
        let role = self.resource.name().as_bytes();
        let value = || entry.text();
        let name_in_key = || split_key(&entry.text()).1.to_owned();
        let present = || "true".to_owned();
        match entry.field {
            Field::Key => out.set(&[PREFIX, role, b"_name"], &name_in_key),
            Field::Label => {
                out.set(&[PREFIX, role, b"_label_", entry.key], &value);
                out.set(&[PREFIX, role, b"_labelpresent_", entry.key], &present);
            }
            Field::Annotation => {
                out.set(&[PREFIX, role, b"_annotation_", entry.key], &value);
                out.set(&[PREFIX, role, b"_annotationpresent_", entry.key], &present);
            }
            Field::Address => out.set(&[b"__address__"], &value),
            Field::Instance => out.set(&[b"instance"], &value),
            Field::EndpointRefKey | Field::SliceRefKey => {
                write_field(entry.field, &name_in_key, out)
            }
            field if field.label().is_empty() => {}
            field => out.set(&[PREFIX, field.label().as_bytes(), entry.key], &value),
        }
    }
}

impl Object for Record {
    fn target_count(&self) -> usize {
        self.target_count as usize
    }

    fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>) {
        self.write_head(out);
        if let Some((_, section)) = self.sections().nth(target) {
            self.write_section(section, out);
            if self.resource == Resource::Pod {
                self.write_pod_address(section, out);
            }
        }
    }

    fn is_common(&self, label: &str) -> bool {
        let name = label.as_bytes().strip_prefix(PREFIX).unwrap_or_default();
        match self.resource {
            Resource::Pod => !name.is_empty() && !name.starts_with(b"pod_container_"),
            Resource::Endpoints | Resource::EndpointSlice => {
                name.starts_with(b"service_") || name.starts_with(b"namespace")
            }
            _ => false,
        }
    }
}
