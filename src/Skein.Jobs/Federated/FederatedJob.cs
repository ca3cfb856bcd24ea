using System.ComponentModel;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>
/// The settings that a <see cref="SimulationJob"/> and a <see cref="CoordinatorJob"/> share. Each property is the option of
/// <c>skein federated</c> with the same name. Progress and warnings go to standard error. Immutable.
/// </summary>
public abstract record FederatedJob
{
    private protected const double LargestFactor = 1e6;

    private protected FederatedJob()
    {
    }

    /// <summary>The algorithms of <see cref="Strategy"/>, each with its parameter and that parameter's default.</summary>
    public static string StrategyNames => AlgorithmChoice.Names;

    /// <summary>A built-in workload or your own. Default null: <c>digits</c>, unless the job has a schema.</summary>
    public Workload? Workload { get; init; }

    /// <summary>The partners' own tables or images, in place of a workload. Default null.</summary>
    public DataSchema? Schema { get; init; }

    /// <summary>
    /// The name of the model or, with a schema, the Hugging Face folder of a BERT model to fine-tune. Default null: the first of the
    /// workload, or the default for the data.
    /// </summary>
    public string? Model { get; init; }

    /// <summary>
    /// Freezes the model, so that clients train and exchange only LoRA adapters. They are seeded by <see cref="Seed"/>, and saved merged.
    /// Default null: the whole model is trained.
    /// </summary>
    public LoraOptions? Lora { get; init; }

    /// <summary>The algorithm, such as <c>fedprox:0.1</c>. Default: <c>fedavg</c>.</summary>
    public string Strategy { get; init; } = "fedavg";

    /// <summary>The number of rounds, 1 or more. Default 20.</summary>
    public int Rounds { get; init; } = 20;

    /// <summary>The fraction of the clients that each round samples, in (0, 1]. Default 1.</summary>
    public double Fraction { get; init; } = 1;

    /// <summary>The epochs that a client trains in a round, 1 or more. Default null: 5 for a workload, 2 with a schema.</summary>
    public int? LocalEpochs { get; init; }

    /// <summary>The batch size of local training, 1 or more. Default null: 16 for a workload, 32 with a schema.</summary>
    public int? BatchSize { get; init; }

    /// <summary>
    /// The clients' optimizer, one of <see cref="LocalTraining.Optimizers"/>. Default null: <c>adam</c> for a table if the strategy
    /// allows it, otherwise <c>sgd</c>.
    /// </summary>
    public string? Optimizer { get; init; }

    /// <summary>The learning rate of local training, above 0. Default null: one that suits the model and the optimizer.</summary>
    public double? LearningRate { get; init; }

    /// <summary>Differential privacy and secure aggregation. Default: neither.</summary>
    public PrivacySettings Privacy { get; init; } = new();

    /// <summary>The largest weight of a client's update, in samples, 1 or more. Default null: no cap.</summary>
    public int? MaxClientWeight { get; init; }

    /// <summary>How many times more clients to invite than a round needs, 1 or more. Default 1.</summary>
    public double OverSelection { get; init; } = 1;

    /// <summary>The compression of updates, such as <c>int8</c> or <c>topk:0.1</c>. Default null: none.</summary>
    public string? Compression { get; init; }

    /// <summary>
    /// The compression of the model sent to clients: <c>fp16</c>, <c>bf16</c>, <c>int8</c> or <c>qsgd:BITS</c>. Default null.
    /// </summary>
    public string? ModelCompression { get; init; }

    /// <summary>The seed of the initial model, the sampling of clients and the order of samples, 0 or more. Default 0.</summary>
    public long Seed { get; init; }

    /// <summary>The directory for the results and <c>model/</c>. Default null: a new one under <c>runs</c>.</summary>
    public string? RunDirectory { get; init; }

    /// <summary>Installs LibTorch if it is missing. Called once the settings have been validated.</summary>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public Func<Task> InstallLibTorch { get; init; } = static () => Task.CompletedTask;

    internal CompressionSpec? UpdateCodec => CodecOf("--compression", Compression);

    internal CompressionSpec? ModelCodec => CodecOf("--model-compression", ModelCompression, "fp16", "bf16", "int8", "qsgd");

    /// <summary>Runs the job to its end, and writes the run directory.</summary>
    /// <exception cref="UsageException">A setting or the data is invalid. No file has changed.</exception>
    /// <exception cref="FederatedException">A coordinator's state or address cannot be used. No file has changed.</exception>
    public abstract Task<FederatedResult> RunAsync(CancellationToken cancellationToken = default);

    /// <summary>Returns what the job trains.</summary>
    private protected FederatedTask CreateTask()
    {
        FederatedTask task = Schema is null ? new WorkloadTask(Workload, Model)
            : Workload is null ? SchemaTask.Of(Schema, Model)
            : throw new UsageException("--schema describes your own data, so it cannot be used with --workload");
        return task.With(Lora is null ? null : task.Configure(Lora with { Seed = Seed }));
    }

    /// <summary>Checks the shared settings, and returns the local training with the defaults filled in.</summary>
    private protected LocalTraining Resolve(FederatedTask task)
    {
        Usage.AtLeast("--rounds", Rounds, 1);
        Usage.AtLeast("--seed", Seed, 0);
        Usage.Within("--fraction", Fraction, 0, 1);
        Usage.Within("--over-selection", OverSelection, 1, LargestFactor);
        Usage.AtLeast("--max-client-weight", MaxClientWeight ?? 1, 1);
        _ = (UpdateCodec, ModelCodec);
        bool needsSgd = Usage.Of(() => AlgorithmChoice.Create(Strategy, clients: 1)).NeedsSgd is not null;
        string optimizer =
            Usage.OneOf("optimizer", Optimizer ?? (needsSgd ? LocalTraining.Sgd : task.DefaultOptimizer), LocalTraining.Optimizers);
        LocalTraining usual = task.LocalDefaults(optimizer);
        return new LocalTraining(
            (int)Usage.AtLeast("--local-epochs", LocalEpochs ?? usual.Epochs, 1),
            (int)Usage.AtLeast("--batch-size", BatchSize ?? usual.BatchSize, 1),
            Usage.Within("--learning-rate", LearningRate ?? usual.LearningRate, 0, 1e30))
        {
            Optimizer = optimizer,
        };
    }

    /// <summary>Creates the algorithm for so many clients, and checks it against the optimizer and the privacy.</summary>
    private protected FederatedStrategy CreateStrategy(int clients)
    {
        FederatedStrategy strategy = Usage.Of(() => AlgorithmChoice.Create(Strategy, clients));
        Privacy.Check(Strategy, strategy);
        return Optimizer is not (null or LocalTraining.Sgd) && strategy.NeedsSgd is { } reason
            ? throw new UsageException(
                $"--strategy {Strategy} cannot be used with --optimizer {Optimizer}, because {reason}: use sgd, or another strategy")
            : strategy;
    }

    private static CompressionSpec? CodecOf(string option, string? text, params string[] known)
    {
        if (text is null or "none") return null;
        CompressionSpec method = Usage.Of(() => CompressionSpec.Parse(text));
        if (known.Length > 0) Usage.OneOf($"method of {option}", method.Name, known);
        try
        {
            method.CreateCodec(seed: 0);
            return method;
        }
        catch (NotSupportedException error)
        {
            throw new UsageException(error.Message);
        }
    }
}

/// <summary>The outcome of a <see cref="FederatedJob"/>.</summary>
/// <param name="Summary">The exact figures. Under differential privacy, epsilon does not cover all of them: do not publish them.</param>
/// <param name="Json">The content of <c>summary.json</c>, without the figures that epsilon does not cover.</param>
/// <param name="Text">The same figures as lines for people.</param>
public sealed record FederatedResult(TrainSummary Summary, string Json, string Text);
