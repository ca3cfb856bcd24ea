using Skein.Jobs.Planning;
using Skein.Training.Planning;
using Skein.Workloads.Language;

namespace Skein.Cli.Plan;

/// <summary>The assumptions behind a ranking that its table does not show.</summary>
internal static class PlanNotes
{
    public static IEnumerable<string> List(PlanOptions options, IReadOnlyList<PlanPrediction> ranked)
    {
        JobPlanner planner = options.Planner;
        if (planner.IsOnGpu)
        {
            string bus = planner.HasNvLink(options.MemoryBytes) ? "NVLink" : "PCIe";
            string link = options.WorkersPerHost > 1 ? $" with {bus} within a host" : "";
            yield return $"the times are modelled for {GpuRoofline.Card} GPUs{link}, not measured";
        }
        else if (planner.Spec.Precision is not null)
        {
            yield return "the memory reflects --precision, but times and traffic are those of float32 on this CPU";
        }

        if (options is { Hosts: > 1, Link: null })
        {
            yield return $"the {planner.Spec.Workers:N0} workers are planned on {options.Hosts:N0} hosts, linked at 1 Gbit/s: pass your "
                + "cluster's --nodes, --bandwidth and --memory";
        }

        if (options is { Hosts: 1, Link: not null } && !planner.PredictsMachines)
        {
            yield return "--bandwidth has no effect on the workers of one host";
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
