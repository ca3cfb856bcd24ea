using System.CommandLine;
using Skein.Cli.Launch;
using Skein.Cli.Servers;
using Skein.Cli.Train.Strategies;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Workloads;

namespace Skein.Cli.Train;

/// <summary>
/// The options of <c>skein train</c>, as written on the command line; those of strategies are in <see cref="StrategyTable"/>.
/// </summary>
internal static class TrainSyntax
{
    public static readonly Option<int?> BatchSize = NewOption.Number<int?>(
        "--batch-size", "B", "Global batch size: samples per optimizer step across all workers [default: set by the workload]");
    public static readonly Option<string?> Optimizer = NewOption.Text(
        "--optimizer", "O", "Optimizer: sgd, momentum, adam or adamw [default: set by the workload]");
    public static readonly Option<double?> LearningRate = NewOption.Number<double?>(
        "--learning-rate", "LR",
        "Learning rate after warm-up [default: set by the workload; with another kind of optimizer, 0.001 for adam and adamw and 0.01 "
        + "otherwise]");
    public static readonly Option<string?> Model = NewOption.Text(
        "--model", "NAME", "Model to use, from those the workload offers [default: the workload's first model]");

    /// <summary>The strategy; its help depends on it.</summary>
    public static readonly Option<string?> Strategy = NewOption.Text(
        "--strategy", "S",
        $"Distribution strategy: {StrategyTable.Names}. Combine with --help to list only that strategy's options [default: single for "
        + "one worker, otherwise ddp]");

    public static readonly Option<int?> Epochs = NewOption.Number<int?>(
        "--epochs", "E", "Number of epochs [default: set by the workload]");
    public static readonly Option<string?> Straggler = NewOption.Text(
        "--straggler", "RANK:FACTOR", "Make one rank compute FACTOR times slower");
    public static readonly Option<double?> PlannedStep = NewOption.Number<double?>(
        "--planned-step", "SECONDS", "Step time predicted by skein plan; the metrics then report the ratio of measured to predicted time");
    public static readonly Argument<string> WorkloadName = new("WORKLOAD")
    {
        Description = $"Workload to train: {string.Join(", ", Workload.All.Select(static workload => workload.Name))}",
        Arity = ArgumentArity.ZeroOrOne,
        DefaultValueFactory = static _ => "digits",
    };

    private const double SmallestBucketMib = 0.001;
    private const double LargestBucketMib = 1024;
    private const double DefaultBucketMib = 25;
    private const double MostSlowdown = 1000;

    // An update with it is still a number.
    private const double LargestLearningRate = 1e30;

    private static readonly string[] Precisions = ["fp32", "bf16"];
    private static readonly string[] Devices = ["cpu", "cuda"];

    private static readonly Option<int> Workers = NewOption.Count("--workers", "N", "Number of worker processes on this machine");
    private static readonly Option<long?> MaxSteps = NewOption.Number<long?>("--max-steps", "K", "Stop after K optimizer steps");
    private static readonly Option<int?> GradientAccumulation = NewOption.Number<int?>(
        "--gradient-accumulation", "G", "Number of micro-batches that each worker accumulates per optimizer step [default: 1]");
    private static readonly Option<string?> Device = NewOption.Text("--device", "D", "Device to train on: cpu or cuda [default: cpu]");

    private static readonly Option<long?> VerifyReplicas = NewOption.Number<long?>(
        "--verify-replicas", "K", "Check every K steps that all replicas are identical; on a mismatch, fail and name the rank");

    private static readonly Option<int?> EvaluateEvery = NewOption.Number<int?>(
        "--evaluate-every", "K", "Evaluate test loss and accuracy every K steps");
    private static readonly Option<bool> DetectAnomaly = NewOption.Flag(
        "--detect-anomaly", "Trace a NaN or infinite loss or gradient to the layer, rank, step and samples where it first appeared");

    private static readonly Option<bool> Where = NewOption.Flag("--where", "Print a breakdown of each worker's step time after training");

    /// <summary>Makes the command without its work.</summary>
    public static Command Create()
    {
        var command = new Command("train", "Train a built-in workload")
        {
            WorkloadName, Strategy, Workers, Epochs, MaxSteps, BatchSize, Optimizer, LearningRate, Model, GradientAccumulation, Device,
        };
        Option[] rest =
        [
            .. StrategyTable.Options, Straggler, .. ChaosSyntax.All,
            EvaluateEvery, TraceSyntax.Trace, .. HangSyntax.All,
            VerifyReplicas, DetectAnomaly, Where, PlannedStep, ServerSyntax.AllowNonFinite, .. TelemetrySyntax.All, .. LanguageSyntax.All,
        ];
        foreach (Option option in rest) command.Add(option);
        return command;
    }

    /// <summary>
    /// Reads the options for a job. It is the one that a launcher has started this process as a rank of, else one of the asked number of
    /// workers.
    /// </summary>
    /// <exception cref="UsageException">Something is unknown or does not fit; lists the choices or shows the arithmetic.</exception>
    public static TrainOptions Read(ParseResult parsed)
    {
        int workers = Usage.AtLeast(parsed, Workers, 1);
        // As many as there may be, unless fewer are to begin.
        if (!parsed.IsWritten(Workers)) workers = ElasticSyntax.Read(parsed, null)?.Most ?? workers;
        if (!LauncherEnvironment.HasRank()) return Read(parsed, workers);
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (parsed.IsWritten(Workers)) Usage.CheckWorld(Workers.Name, workers, place);
        return Read(parsed, place.WorldSize);
    }

    /// <summary>Reads the options for a job of that many workers, without loading LibTorch or data.</summary>
    /// <exception cref="UsageException">Something is unknown or does not fit; lists the choices or shows the arithmetic.</exception>
    public static TrainOptions Read(ParseResult parsed, int worldSize) => Read(parsed, parsed.GetRequiredValue(WorkloadName), worldSize);

    /// <summary>Reads the options of a command that has some of these, and names its workload by itself.</summary>
    /// <exception cref="UsageException">Something is unknown or does not fit; lists the choices or shows the arithmetic.</exception>
    public static TrainOptions Read(ParseResult parsed, string workloadName, int worldSize)
    {
        (Workload workload, string model) = ReadModel(workloadName, parsed.GetValue(Model));
        workload = LanguageSyntax.Apply(workload, model, parsed);
        Hyperparameters defaults = workload.DefaultsOf(model);
        bool isAlone = worldSize == 1 && ElasticSyntax.Read(parsed, null) is null;
        StrategySyntax strategy = StrategyTable.Find(
            parsed.GetValue(Strategy) ?? (isAlone ? SingleTraining.Syntax : DataParallelTraining.Syntax).Name);
        ElasticSize? elastic = ElasticSyntax.Read(parsed, strategy, worldSize);
        int processes = Math.Max(worldSize, elastic?.Most ?? 1);
        string optimizer = Usage.OneOf("optimizer", parsed.GetValue(Optimizer) ?? defaults.Optimizer, OptimizerChoice.Names);
        (double batchPart, double ratePart) = ElasticSyntax.ReadGrowth(parsed, elastic, worldSize);
        long batch = Usage.AtLeast(BatchSize.Name, parsed.GetValue(BatchSize) ?? defaults.BatchSize, 1);
        double bucketMib = parsed.GetValue(SharedOptions.BucketMib) ?? DefaultBucketMib;
        var asked = new TrainOptions
        {
            Workload = workload,
            Model = model,
            Defaults = defaults,
            WorldSize = worldSize,
            Elastic = elastic,
            Redundancy = ElasticSyntax.ReadRedundancy(parsed),
            For = workers => Read(parsed, workloadName, workers),
            Epochs = (int)Usage.AtLeast(Epochs.Name, parsed.GetValue(Epochs) ?? defaults.Epochs, 1),
            MaxSteps = parsed.GetValue(MaxSteps) is { } steps ? Usage.AtLeast(MaxSteps.Name, steps, 1) : null,
            BatchSize = Math.Max(1, (int)Math.Round(batch * batchPart)),
            Optimizer = optimizer,
            LearningRate = ratePart * (parsed.GetValue(LearningRate) is { } rate
                ? Usage.Within(LearningRate.Name, rate, 0, LargestLearningRate)
                : OptimizerChoice.LearningRateOf(optimizer, defaults)),
            Precision = Usage.OneOf("precision", parsed.GetValue(SharedOptions.Precision) ?? Precisions[0], Precisions),
            GradientAccumulation = (int)Usage.AtLeast(GradientAccumulation.Name, parsed.GetValue(GradientAccumulation) ?? 1, 1),
            Device = Usage.OneOf("device", parsed.GetValue(Device) ?? Devices[0], Devices),
            Transport = parsed.GetValue(SharedOptions.Transport) is { } transport ? OptionNames.ParseTransport(transport) : null,
            Algorithm = parsed.GetValue(SharedOptions.Algorithm) is { } algorithm ? OptionNames.ParseAlgorithm(algorithm) : null,
            BucketBytes = (int)(Usage.Within(SharedOptions.BucketMib.Name, bucketMib, SmallestBucketMib, LargestBucketMib) * (1 << 20)),
            Compression = CompressionSyntax.Read(parsed),
            Checkpoints = CheckpointSyntax.Read(parsed),
            Seed = Usage.AtLeast(CommonOptions.Seed.Name, parsed.GetValue(CommonOptions.Seed), 0),
            Straggler = parsed.GetValue(Straggler) is { } straggler ? ReadStraggler(straggler, processes) : null,
            Faults = ChaosSyntax.Read(parsed, processes),
            Trace = TraceSyntax.Read(parsed),
            Hangs = HangSyntax.Read(parsed),
            VerifyReplicas = parsed.GetValue(VerifyReplicas) is { } every ? Usage.AtLeast(VerifyReplicas.Name, every, 1) : null,
            AllowNonFinite = parsed.GetValue(ServerSyntax.AllowNonFinite),
            DetectAnomaly = parsed.GetValue(DetectAnomaly),
            EvaluateEvery = parsed.GetValue(EvaluateEvery) is { } apart ? (int)Usage.AtLeast(EvaluateEvery.Name, apart, 1) : null,
            ShowsAccount = parsed.GetValue(Where),
            PlannedStep = parsed.GetValue(PlannedStep) is { } planned
                ? TimeSpan.FromSeconds(Usage.Within(PlannedStep.Name, planned, 1e-6, 1e9))
                : null,
            Telemetry = TelemetrySyntax.Read(parsed),
            RunDirectory = parsed.GetValue(CommonOptions.RunDirectory),
            Json = parsed.GetValue(CommonOptions.Json),
            Verbose = parsed.GetValue(CommonOptions.Verbose),
        };
        StrategyTable.Check(parsed, asked, strategy);
        return ElasticSyntax.Checked(parsed, CheckpointSyntax.Checked(strategy.Read(parsed, asked).Checked()));
    }

    /// <summary>Returns a workload and the name of one of its models; null asks for the first.</summary>
    /// <exception cref="UsageException">There is no such workload or model; lists them.</exception>
    public static (Workload Workload, string Model) ReadModel(string workloadName, string? modelName)
    {
        Workload workload = Workload.Find(Usage.OneOf("workload", workloadName, Workload.All.Select(static known => known.Name)))!;
        IEnumerable<string> models = workload.Models.Select(static known => known.Name);
        return (workload, Usage.OneOf($"model of {workloadName}", modelName ?? models.First(), models));
    }

    /// <summary>Reads the value of <see cref="Straggler"/>.</summary>
    /// <exception cref="UsageException">It names no rank of so many, or no factor.</exception>
    public static (int Rank, double Factor) ReadStraggler(string text, int worldSize)
    {
        string[] parts = text.Split(':');
        if (parts.Length == 2 && Numbers.TryParse(parts[0], out int rank) && Numbers.TryParse(parts[1], out double factor)
            && rank >= 0 && rank < worldSize && factor is >= 1 and <= MostSlowdown)
        {
            return (rank, factor);
        }

        throw new UsageException(
            $"--straggler is '{text}': expected RANK:FACTOR, with a rank from 0 to {worldSize - 1} and a factor from 1 to {MostSlowdown}");
    }
}
