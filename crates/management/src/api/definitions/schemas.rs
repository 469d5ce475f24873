//! The schemas of exports and imports.

use crate::api::topology::schemas as topology;
use crate::api::users::schemas as users;
use crate::route::schema::{Schema, array, boolean, choice, either, object, table, text};
use warren_definitions::exact_arguments::EXACT_ARGUMENTS_FIELD;

#[rustfmt::skip]
pub(crate) fn exported_definitions() -> Schema {
    let declared = || {
        with_arguments()
            .field("name vhost", text())
            .field("durable auto_delete", boolean())
    };
    let exchange = declared()
        .field("type", text())
        .field("internal", boolean());
    let binding = with_arguments().field(
        "vhost source destination destination_type routing_key",
        text(),
    );
    object()
        .field("rabbit_version rabbitmq_version product_name product_version", text())
        .field("users", array(users::user()))
        .field("vhosts", array(topology::vhost_definition()))
        .field("permissions", array(users::permission()))
        .field("topic_permissions", array(users::topic_permission()))
        .field("global_parameters", array(topology::global_parameter()))
        .field("parameters", array(with_author().flatten(topology::parameter())))
        .field("policies", array(with_author().flatten(topology::policy())))
        .field("exchanges", array(exchange))
        .field("queues", array(declared()))
        .field("bindings", array(binding))
        .named("ExportedDefinitions")
}

fn with_arguments() -> Schema {
    let exact = "The arguments as an AMQP field table in base64, if JSON cannot represent them";
    object()
        .field("arguments", table())
        .explained(EXACT_ARGUMENTS_FIELD, text(), exact)
}

fn with_author() -> Schema {
    let scopes = object().field("scopes", array(text()));
    let external = object()
        .field("backend address", text())
        .field("tags", array(text()))
        .field("rights", either(choice(&["remote", "looked_up"]), scopes));
    let author = object().field("user", text()).field("external", external);
    object().explained("author", author, "The user with whose rights a link runs")
}

pub(crate) fn definitions() -> Schema {
    let kinds = "vhosts users permissions topic_permissions exchanges queues bindings policies \
                 parameters global_parameters";
    object().field(kinds, array(object())).named("Definitions")
}
