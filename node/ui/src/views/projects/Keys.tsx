// The keys and model providers that all tasks of a project share.

import { Icon } from "../../parts/Icon";
import { NeedsDeveloper } from "../../parts/small";
import { isDeveloper } from "../../state/me";
import { Providers } from "../settings/Providers";
import { Secrets } from "../settings/Secrets";
import "../../style/settings.css";

export function Keys({ project }: { project: string }) {
  return (
    <div class="view reading settings">
      <div class="heading">
        <a class="button plain" href={`#/projects/${project}`} aria-label="Back to the project">
          <Icon name="back" />
        </a>
        <h1>Keys of {project}</h1>
      </div>
      {isDeveloper(project) ? (
        <>
          <p>
            They serve the project's bot, and colleagues who have no key of their own. Whoever runs code in the project
            can use them.
          </p>
          <Secrets project={project} />
          <Providers project={project} />
        </>
      ) : (
        <NeedsDeveloper what="Keys" />
      )}
    </div>
  );
}
