using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Hosting.Launching;
using Skein.Training.Data;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary>
/// The strategy <c>gossip</c> with <c>--gossip push</c>: no step waits, and workers other than rank 0 may be lost and come back.
/// </summary>
/// <remarks>
/// <para>
/// If rank 0 dies or freezes, the job fails, and a survivor saves. <c>--restarts</c> counts over the job under <c>skein train</c>, and for
/// each node under <c>skein launch</c>.
/// </para>
/// <para>
/// Under <c>skein launch</c>, the workers divide large data unless <c>--tolerate-losses</c>, <c>--ports</c> or <c>--partition</c> is given.
/// A step may then wait for its samples, and a dead or frozen worker ends the job with a checkpoint.
/// </para>
/// <para>
/// A message that takes over 30 seconds to send is given up, and one larger than the model and a header is rejected. A model of over 2.14
/// GB, without the weights that LoRA freezes, is refused. To validate or save, every worker sends its model to rank 0, so training pauses
/// for a time that grows with the number of workers.
/// </para>
/// </remarks>
internal sealed class PushTraining : GossipTraining
{
    private readonly int restarts;
    private readonly OptionalGroup dataGroup;

    /// <exception cref="UsageException">Something does not go with it.</exception>
    public PushTraining(GossipOptions options, DataPartition? partition, int restarts, ValidatedJob asked)
        : base(Push, options, partition)
    {
        if (asked.Compression is { Rules: var rules })
        {
            throw new UsageException(
                $"--compression is {rules}, but --gossip push does not support compression: remove it, or use --gossip average");
        }

        if (asked.Transport is not (null or TransportKind.Auto or TransportKind.Tcp))
        {
            throw new UsageException($"--transport is {OptionNames.Of(asked.Transport.Value)}, but --gossip push supports only tcp");
        }

        if (asked.Algorithm is not (null or AllReduceAlgorithm.Auto))
        {
            throw new UsageException(
                $"--algorithm is {OptionNames.Of(asked.Algorithm.Value)}, but --gossip push does not use all-reduce: remove the option");
        }

        options.Validate(asked.WorldSize);
        this.restarts = restarts;
        dataGroup = asked.DataGroup;
    }

    public override StrategyTraits Traits => DeclaredTraits.GossipPush with
    {
        HasGroup = DividesRows,
        NeedsEveryWorker = DividesRows,
        MayFormGroup = Partition is null,
    };

    public override string SelectingOption => "--gossip push";

    public override string? WhyUndivided => Partition is null
        ? dataGroup.Obstacle ?? FindObstacleOfLauncher()
        : "--partition deals the samples by their labels: remove it";

    public override LaunchOptions Launch(IReadOnlyList<string> command, LaunchOptions launch) => launch with
    {
        SurvivesLossOf = static rank => rank != 0,
        Restarts = restarts,
    };

    public override async Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        // Joining the process group's job a second time would look like a restart.
        ProcessGroupOptions place = worker.Group is null ? worker.Place : worker.Place with { JobId = $"{worker.Place.JobId}-push" };
        GossipPush strategy = await GossipPush.JoinAsync(place, Options, cancellationToken);
        return new JoinedStrategy(worker, strategy)
        {
            BytesSent = () => strategy.BytesSent,
            Report = summary => summary with
            {
                Transport = "tcp",
                Gossip = Push,
                Topology = Options.Topology.ToString(),
                ConsensusDistance = strategy.ConsensusDistance,
                Restarts = strategy.Restarts,
            },
        };
    }

    public override Task CompareOptionsAsync(Worker worker, Strategy joined, CancellationToken cancellationToken) =>
        SharedOptions.CheckAsync(worker, (GossipPush)joined, cancellationToken);

    // Unless the launcher tolerates losses, it ends the job with any worker, so the workers may as well depend on each other's samples.
    private static string? FindObstacleOfLauncher()
    {
        if (Environment.GetEnvironmentVariable(WorkerEvents.DispensableVariable) is not null)
        {
            return "a lost worker would take its share with it: to divide it, remove --tolerate-losses";
        }

        return LauncherEnvironment.Read().Ports is null ? null : "dividing it takes a second port for each worker: remove --ports";
    }
}
