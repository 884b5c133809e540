import type { User } from "../api/types";
import { revealed, rolesText, sentence } from "../format";
import { Age, Badge, Empty, Filter, Heading, Loaded, Table } from "../parts/small";
import { me } from "../state/me";
import { useQuery } from "../state/query";
import { parameter } from "../state/route";
import { Invitations, Invite, PersonActions } from "./farm/people";

export function People() {
  const query = useQuery("ListUsers", {}, { topics: ["user"], every: 30_000 });
  const matches = ({ name, roles, account, suspension }: User) =>
    [name, suspension ? "suspended" : rolesText(roles), account?.login, account?.email]
      .join(" ")
      .toLowerCase()
      .includes(parameter("q").trim().toLowerCase());
  // The node hides the accounts from others, so all would seem to have come by a token.
  if (me.value?.roles.global !== "admin") return <Empty icon="people" title="This view is for admins" />;
  return (
    <div class="view">
      <Heading title="People">
        <Filter label="Name, role or e-mail" />
        <Invite />
      </Heading>
      <Loaded query={query}>
        {({ users }) => (
          <Table
            label="People"
            columns={["Name", "Roles", "Signs in with", "Last confirmed", "Joined", "Actions"]}
            rows={users.filter(matches).map((user) => [
              <strong class="unbroken">{user.name}</strong>,
              <Access {...user} />,
              user.account ? (
                <div>
                  {revealed(user.account.login ?? user.account.subject)} at {new URL(user.account.issuer).host}
                  <p class="quiet">{revealed(user.account.email ?? "")}</p>
                </div>
              ) : (
                "A certificate"
              ),
              user.account && <Age at={user.account.confirmed_at_unix_ms} ago />,
              <Age at={user.created_at_unix_ms} ago />,
              <PersonActions key={user.name} user={user} />,
            ])}
          />
        )}
      </Loaded>
      <Invitations />
      <p class="quiet">
        With single sign-on, roles follow the groups at the provider, and you can give further ones here.
      </p>
    </div>
  );
}

function Access({ roles, account, suspension }: User) {
  const ofGroups = rolesText(account?.group_roles ?? roles);
  return (
    <div>
      {suspension ? <Badge tone="failed">suspended</Badge> : rolesText(roles)}
      <p class="quiet">
        {suspension ? sentence(suspension) : ofGroups !== rolesText(roles) && `Their groups give: ${ofGroups}`}
      </p>
    </div>
  );
}
