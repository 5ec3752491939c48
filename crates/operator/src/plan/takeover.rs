//! Whether an existing object may be applied over, and how its creator's fields are taken over.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry, OwnerReference};
use kube::ResourceExt;
use kube::core::DynamicObject;
use serde_json::Value;

use super::names;
use super::restriction::RESTRICTION_MANAGER;
use super::workload::MANAGER;

/// Whether `existing` belongs to the service that owns `desired`, to an earlier one of its name, or to the original
/// rhio's. Anything else merely has the same name.
pub fn may_adopt(existing: &DynamicObject, desired: &Value) -> bool {
    let service = owner_name(desired);
    if let owners @ [_, ..] = existing.owner_references() {
        return owners.iter().any(|owner| owner.kind == "RhioService" && Some(owner.name.as_str()) == service);
    }
    if label(existing, "managed-by") == Some("Helm") {
        return false;
    }
    let selector = existing.data.pointer("/spec/selector");
    let config = existing.data.pointer("/data/config.yaml").and_then(Value::as_str);
    is_labelled(existing, desired)
        || (selector.is_some() && selector == desired.pointer("/spec/selector"))
        || config.is_some_and(|config| config.contains("network_id"))
}

/// Whether `existing` is the headless Service that the operator has applied, or a restored copy, which may have lost the
/// label `managed-by`. A user's own Service for the same pods is neither.
pub fn may_adopt_headless(existing: &DynamicObject, desired: &Value) -> bool {
    let is_ours = label(existing, "managed-by") == Some(MANAGER)
        || existing.data.pointer("/spec/publishNotReadyAddresses") == Some(&Value::Bool(true));
    is_ours && is_labelled(existing, desired) && may_adopt(existing, desired)
}

/// Whether a headless Service has been given an address, as by a restore that drops `clusterIP`. That field is immutable.
pub fn must_recreate(existing: &DynamicObject, desired: &Value) -> bool {
    let wanted = desired.pointer("/spec/clusterIP");
    wanted.is_some() && wanted != existing.data.pointer("/spec/clusterIP")
}

fn owner_name(desired: &Value) -> Option<&str> {
    desired.pointer("/metadata/ownerReferences/0/name").and_then(Value::as_str)
}

fn label<'a>(object: &'a DynamicObject, name: &str) -> Option<&'a str> {
    object.labels().get(&format!("app.kubernetes.io/{name}")).map(String::as_str)
}

fn is_labelled(existing: &DynamicObject, desired: &Value) -> bool {
    label(existing, "name") == Some("rhio")
        && label(existing, "role-group") == Some("default")
        && label(existing, "instance") == owner_name(desired).map(names::instance).as_deref()
}

/// The owners of a restored object, with its service's new UID; `None` if they are current.
///
/// Server-side apply would add a second controller, which the API server refuses.
pub fn current_owners(existing: &DynamicObject, desired: &Value) -> Option<Vec<OwnerReference>> {
    let service = desired.pointer("/metadata/ownerReferences/0")?;
    let name = service.get("name")?.as_str()?;
    let uid = service.get("uid")?.as_str()?;
    let mut owners = existing.owner_references().to_vec();
    let is_stale = |owner: &OwnerReference| owner.kind == "RhioService" && owner.name == name && owner.uid != uid;
    owners.iter_mut().find(|owner| is_stale(owner))?.uid = uid.into();
    Some(owners)
}

/// The `managedFields` in which the operator owns what the object's creator did; `None` if it already does.
///
/// Server-side apply removes only the applier's own fields, so the original rhio's variables and mounts would stay.
/// Fields that others have added, such as a load balancer's annotations, keep their owners.
pub fn transfer_fields(entries: &[ManagedFieldsEntry]) -> Option<Vec<ManagedFieldsEntry>> {
    let is_ours = |entry: &ManagedFieldsEntry| {
        entry.manager.as_deref() == Some(MANAGER) && entry.operation.as_deref() == Some("Apply")
    };
    let is_creator = |entry: &ManagedFieldsEntry| {
        let owns = |path| entry.fields_v1.as_ref().is_some_and(|fields| fields.0.pointer(path).is_some());
        entry.manager.as_deref() != Some(RESTRICTION_MANAGER)
            && (owns("/f:spec/f:selector") || owns("/f:data/f:config.yaml") || owns("/f:type"))
    };
    let (taken, mut kept): (Vec<_>, Vec<_>) =
        entries.iter().cloned().partition(|entry| is_ours(entry) || is_creator(entry));
    let creator = taken.iter().find(|entry| !is_ours(entry))?.clone();
    let fields = taken.into_iter().filter_map(|entry| entry.fields_v1).map(|fields| fields.0).reduce(union);
    kept.push(ManagedFieldsEntry {
        manager: Some(MANAGER.into()),
        operation: Some("Apply".into()),
        fields_v1: fields.map(FieldsV1),
        ..creator
    });
    Some(kept)
}

fn union(a: Value, b: Value) -> Value {
    let (Value::Object(mut all), Value::Object(more)) = (a, b) else { return Value::Null };
    for (key, fields) in more {
        let merged = match all.remove(&key) {
            Some(known) => union(known, fields),
            None => fields,
        };
        all.insert(key, merged);
    }
    all.into()
}
