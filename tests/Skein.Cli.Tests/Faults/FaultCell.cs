using Skein.Core.Compression;

namespace Skein.Cli.Tests.Faults;

/// <summary>What happens to one worker of a job, or to all.</summary>
internal enum WorkerFault
{
    Slow,
    Sigterm,
    Killed,
    FrozenAtSigterm,
    KilledInElasticJob,
    KilledAtSigtermInElasticJob,
}

/// <summary>One combination of <see cref="StrategyFaultTests"/>.</summary>
internal sealed record FaultCell(StrategyVariant Variant, string? Compression, WorkerFault Fault)
{
    public static IEnumerable<FaultCell> All =>
        from variant in StrategyVariant.All
        from compression in ListCompressions(variant)
        from fault in Enum.GetValues<WorkerFault>()
        let cell = new FaultCell(variant, compression, fault)
        where variant.Workers > 1 || !cell.LosesWorker
        select cell;

    public bool LosesWorker => Fault >= WorkerFault.Killed;

    public bool IsElastic => Fault >= WorkerFault.KilledInElasticJob;

    public bool HasSigterm => Fault is WorkerFault.Sigterm or WorkerFault.FrozenAtSigterm or WorkerFault.KilledAtSigtermInElasticJob;

    /// <summary>Whether the survivors hold the whole training state.</summary>
    public bool KeepsState => !LosesWorker || IsElastic || !Variant.DividesState;

    /// <summary>Whether the survivors hold at least a model.</summary>
    public bool KeepsModel => KeepsState || Variant.HasWholeWeights;

    /// <summary>Whether the job must end with the model of one undisturbed process.</summary>
    public bool IsExact => Variant.IsExact && Compression is null && (KeepsState || !KeepsModel);

    /// <summary>Whether it must end with the model of the same job without the fault.</summary>
    public bool IsRepeatable => IsExact || (!LosesWorker && !Variant.IsAsynchronous && Compression != "auto");

    public int Victim => Draw(1).Next(Variant.Workers);

    /// <summary>The number of steps before the fault.</summary>
    public int Step => Draw(2).Next(CountedProblem.StepsPerEpoch / 2, (2 * CountedProblem.StepsPerEpoch) + 1);

    public JobSpec Configure(JobSpec job)
    {
        job = Variant.Configure(job) with
        {
            Compression = Compression,
            Elastic = IsElastic ? $"{(Variant.Workers + 1) / 2}:{Variant.Workers}" : null,
            Straggler = Fault == WorkerFault.Slow ? $"{Victim}:4" : null,
            Grace = Fault == WorkerFault.FrozenAtSigterm ? 2 : 600,
        };
        // The last mirror is then three steps old.
        return IsElastic && Variant.DividesState ? job with { Redundancy = "1", RedundancyEvery = Step - 3 } : job;
    }

    public override string ToString() => $"{Fault}, {Compression ?? "plain"}: {Variant}";

    // Data parallel takes every compressor. The others take the one whose residuals are divided among the ranks.
    private static IEnumerable<string?> ListCompressions(StrategyVariant variant) =>
        variant.Command == "ddp" ? CompressionMethod.All.Select(FormatOption) : [null, "int8"];

    private static string? FormatOption(CompressionMethod method) => method switch
    {
        { Name: "none" } => null,
        { Parameter: null } => method.Name,
        _ => $"{method.Name}:{(method.IsSparse ? "0.25" : "4")}",
    };

    // Unlike a string's hash code, this is the same in every process.
    private Random Draw(int stream) =>
        new($"{stream} {FaultShare.Seed} {this}".Aggregate(0, static (hash, letter) => unchecked((31 * hash) + letter)));
}
