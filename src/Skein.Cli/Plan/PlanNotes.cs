using Skein.Jobs.Planning;
using Skein.Training.Planning;

namespace Skein.Cli.Plan;

/// <summary>The assumptions behind a ranking that its table does not show.</summary>
internal static class PlanNotes
{
    public static IEnumerable<string> List(PlanOptions options, IReadOnlyList<PlanPrediction> ranked)
    {
        JobPlanner planner = options.Planner;
        if (PlanSyntax.FindUntimedOption(planner.Spec) is { } untimed)
        {
            yield return $"the memory reflects {untimed}, but times and traffic are those of full training on this CPU";
        }

        if (options is { Hosts: > 1, Link: null })
        {
            yield return $"{options.Hosts:N0} workers are too many for this machine, so each is planned as a host like it, linked at "
                + "1 Gbit/s: pass your cluster's --bandwidth and --memory";
        }

        if (options is { Hosts: > 1, CheckSteps: not null })
        {
            yield return "--check runs all workers on this machine, so its step time is not that of separate hosts";
        }

        if (ranked.Any(one => planner.Recipes.CostsRecipe(one.Plan)))
        {
            string classic = planner.Recipes.Tensor!.Plan.Optimizer;
            yield return $"tensor parallelism cannot run Muon, and its {classic} recipe learns less from the same samples, so it is "
                + $"chosen only if nothing else fits: pass --optimizer {classic} to rank by speed alone";
        }

        if (planner.HasPartialBatches)
        {
            yield return "the data has fewer samples than a batch: the training plan is that of this data, but the table and the time "
                + "assume full batches";
        }

        int used = ranked[0].Plan.Mesh.WorldSize;
        if (used < planner.Spec.Workers)
        {
            yield return $"the best plan uses only {Plural.Count(used, "worker")}, one for each sample of a batch: raise --batch-size "
                + "to use more";
        }
    }
}
