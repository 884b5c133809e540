import type { ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Failure } from "../api/http";
import { Loading, Problem } from "./small";

/** A part whose code is fetched when it is first shown. */
export function lazy<P extends object>(load: () => Promise<ComponentType<P>>) {
  let Part: ComponentType<P> | undefined;
  return (props: P) => {
    const [{ failure }, settle] = useState<{ failure?: Failure }>({});
    useEffect(() => {
      load().then(
        (loaded) => ((Part = loaded), settle({})),
        () =>
          settle({
            failure: new Failure(
              "this part of the page did not load, perhaps because the cluster was upgraded",
              "reload the page",
            ),
          }),
      );
    }, []);
    return Part ? <Part {...props} /> : failure ? <Problem failure={failure} /> : <Loading />;
  };
}
