using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Training.Elastic;

namespace Skein.Jobs.Resolving;

/// <summary>Validates the options of elastic training.</summary>
/// <remarks>
/// With parameter servers, <c>ServerTraining</c> reads <c>--redundancy 1</c> as <c>--replicas 2</c>.
/// A worker is dropped after 0.5 to 10 seconds without a heartbeat, depending on the job's size and timeout, and rejoins if it recovers.
/// <c>--redundancy</c> covers at most 255 simultaneous failures.
/// </remarks>
internal static class ElasticSettings
{
    /// <summary>Returns the range of world sizes. With redundancy alone, the job waits for a failed worker's replacement.</summary>
    public static ElasticSize? Read(JobSpec spec, StrategyKind strategy, int workers) => LaunchSettings.ReadElastic(spec, null)
        ?? (spec.Redundancy is not null && strategy.Accepts("--elastic") && !LauncherEnvironment.HasRank()
            ? new(workers, workers)
            : null);

    /// <summary>Returns the redundancy of the workers' state; null for the strategy's default.</summary>
    public static Redundancy? ReadRedundancy(JobSpec spec) => spec.Redundancy is not { } text ? null
        : spec.RedundancyEvery is { } steps ? Redundancy.Parse(text) with { EverySteps = steps }
        : Redundancy.Parse(text);

    /// <summary>Returns the job's redundancy. By default, divided state survives one worker, or all those of a preemptible host.</summary>
    public static Redundancy? ChooseRedundancy(ValidatedJob job, ProcessGroupOptions place)
    {
        if (job.Redundancy is not null || !job.Strategy.Traits.ShardsState) return job.Redundancy;
        bool losesHosts = StopPermit.IsNeeded && place.LocalWorldSize < place.WorldSize;
        return new(losesHosts ? place.LocalWorldSize : 1);
    }

    /// <summary>Refuses elastic settings that the strategy or the launcher does not support.</summary>
    public static void Check(ValidatedJob options)
    {
        JobSpec spec = options.Spec;
        if (spec.Preemptible && !StopPermit.IsNeeded)
        {
            throw new UsageException("--preemptible is for jobs on several hosts: pass it to skein launch or skein submit, with --elastic");
        }

        if (spec.ElasticBatch is not null && options.Elastic is null)
        {
            throw new UsageException("--elastic-batch needs --elastic MIN:MAX: without it the number of workers is fixed");
        }

        if (options.Elastic is not { } size)
        {
            if (options.Redundancy is null) return;
            throw new UsageException("--redundancy needs a launcher with --elastic MIN:MAX, or a failure ends the job");
        }

        if (!options.Strategy.Traits.IsElastic)
        {
            throw new UsageException(
                $"--elastic is {size}, but {options.Strategy.SelectingOption} does not support elastic training: remove one of the two");
        }
    }
}
