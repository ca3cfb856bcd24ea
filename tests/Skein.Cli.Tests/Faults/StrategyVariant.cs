using Skein.Core.Runs;
using Skein.Jobs.Results;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Auto;

namespace Skein.Cli.Tests.Faults;

/// <summary>One way to run a registered strategy, and what it promises under faults.</summary>
/// <param name="Command">The value of <c>--strategy</c>, and further options.</param>
internal sealed record StrategyVariant(string Command)
{
    private const string Compression = "--compression", Elastic = "--elastic";
    private const int Round = 4;

    // An asynchronous worker reserves up to 16 thirds of a step.
    private const int ReservedSteps = 6;

    private static readonly TimedChoice UnequalShares = new(0, "batch_shares", "9,2,1");

    public static IReadOnlyList<StrategyVariant> All { get; } =
    [
        new("single") { Workers = 1, IsExact = true, MayRefuse = [Compression] },
        new("ddp") { IsExact = true },
        new("ddp --balance true") { IsExact = true, Choice = UnequalShares },
        Auto(SyncMethod.Exact),
        Auto(new(SyncMethod.Int8)),
        Auto(new(SyncMethod.Qsgd)),
        Auto(SyncMethod.Exact with { LocalSteps = Round }),
        Auto(new(SyncMethod.Int8, Round)),
        Divided("sharded --zero 1") with { HasWholeWeights = true },
        Divided("sharded --zero 2") with { HasWholeWeights = true },
        Divided("sharded --zero 3"),
        Divided("sharded --balance true") with { Choice = UnequalShares },
        Divided("pipeline") with { Workers = 2, MayRefuse = [Compression, Elastic] },
        Divided("tensor") with { Workers = 2, PassesPerSample = 2, MayRefuse = [Compression, Elastic] },
        Divided("mesh --mesh dp=2,pp=2") with { Workers = 4, MayRefuse = [] },
        new($"local-sgd --local-steps {Round}") { StepsAhead = Round },
        new($"local-sgd --local-steps {Round} --balance true") { StepsAhead = Round, Choice = UnequalShares },
        new($"local-sgd --local-steps {Round} --outer diloco --fragments 2") { StepsAhead = Round },
        new("gossip") { StepsAhead = 1 },
        new("gossip --gossip push") { IsAsynchronous = true, StepsAhead = ReservedSteps, MayRefuse = [Compression, Elastic] },
        Served("--consistency bsp") with { IsExact = true },
        Served("--aggregate 2") with { IsExact = true, Workers = 4 },
        Served("--consistency ssp:2") with { IsAsynchronous = true },
        Served("--consistency async") with { IsAsynchronous = true },
        Served("--consistency async --balance true") with { IsAsynchronous = true },
    ];

    public string Strategy => Command.Split(' ')[0];

    public int Workers { get; private init; } = 3;

    /// <summary>Whether it learns what one process does, unless it compresses.</summary>
    public bool IsExact { get; private init; }

    /// <summary>Whether its result depends on timing.</summary>
    public bool IsAsynchronous { get; private init; }

    /// <summary>Whether a lost worker takes state with it that no survivor has.</summary>
    public bool DividesState { get; private init; }

    /// <summary>Whether each worker has all weights even so, and can save them without the optimizer's state.</summary>
    public bool HasWholeWeights { get; private init; }

    /// <summary>The most steps that the others take before they miss a worker. Only a resume after a crash repeats them.</summary>
    public int StepsAhead { get; private init; }

    /// <summary>The most steps that the survivor who saves may not have heard of, and that a resume repeats.</summary>
    public int StepsUnreported => IsAsynchronous ? ReservedSteps : 0;

    /// <summary>The number of workers that compute each sample's loss.</summary>
    public int PassesPerSample { get; private init; } = 1;

    /// <summary>The choice that replaces one by timing.</summary>
    public TimedChoice? Choice { get; private init; }

    /// <summary>The options that it does not have to support.</summary>
    public IReadOnlyList<string> MayRefuse { get; private init; } = [];

    public JobSpec Configure(JobSpec job) =>
        $"--strategy {Command}".Split(' ').Chunk(2).Aggregate(job, static (spec, option) => spec.With(option[0], option[1]));

    /// <summary>Makes jobs follow <see cref="Choice"/>, until <see cref="ChoiceLog.FollowVariable"/> is cleared.</summary>
    public void ImposeChoice(string folder)
    {
        if (Choice is null) return;
        using var earlier = new RunWriter(Directory.CreateDirectory(Path.Combine(folder, "choices")).FullName);
        earlier.Append(RunFiles.Choices, Choice);
        Environment.SetEnvironmentVariable(ChoiceLog.FollowVariable, earlier.FullPath);
    }

    public override string ToString() => Choice is null ? Command : $"{Command} ({Choice.Value})";

    private static StrategyVariant Auto(SyncMethod method) => new("auto")
    {
        IsExact = method.IsExact,
        StepsAhead = method.IsLocal ? method.LocalSteps : 0,
        Choice = new(0, "strategy", $"{method}"),
        MayRefuse = [Compression],
    };

    private static StrategyVariant Divided(string command) =>
        new(command) { IsExact = true, DividesState = true, MayRefuse = [Compression] };

    private static StrategyVariant Served(string options) => new($"parameter-server --servers 2 {options}") { MayRefuse = [Elastic] };
}
