using System.Collections.Frozen;
using Skein.Training;
using Skein.Training.Models;
using Skein.Workloads.Fetching;
using Skein.Workloads.Language;
using Skein.Workloads.Ratings;

namespace Skein.Workloads;

/// <summary>A dataset with suitable models and default hyperparameters. Immutable and thread-safe.</summary>
/// <remarks>
/// Federated training needs an <c>InMemoryDataset</c>. It uses the workload's objective, <c>Evaluate</c>, learning rate, weight decay and
/// gradient clipping, and a note names the settings that it does not use. A weight decay that was chosen for AdamW applies there only with
/// <c>--optimizer adamw</c>. Edge devices need a mean loss, not a <c>LossSum</c>.
/// <para>
/// <c>Evaluate</c> needs in-memory datasets and the whole model on one worker. <c>skein export</c> traces and verifies the model on the
/// test split.
/// </para>
/// </remarks>
public sealed record Workload
{
    private static readonly Lock Registration = new();

    /// <summary>All built-in workloads.</summary>
    public static IReadOnlyList<Workload> All { get; } =
    [
        Digits.Workload, FashionMnist.Workload, Hospitals.Workload, LectureRatings.Workload,
        SyntheticRatings.Workload, LanguageModel.Workload,
    ];

    /// <summary>The custom workloads that <see cref="Register"/> has added.</summary>
    public static IReadOnlyList<Workload> Registered { get; private set; } = [];

    /// <summary>The name that selects this workload on the command line.</summary>
    public required string Name { get; init; }

    /// <summary>A one-line description of the workload.</summary>
    public required string Description { get; init; }

    /// <summary>The models that this workload offers; the first is the default.</summary>
    public required IReadOnlyList<ModelChoice> Models { get; init; }

    /// <summary>Loads the data, first downloading any <see cref="External"/> files that are missing.</summary>
    /// <remarks>Set either this or <see cref="PrepareAsync"/>.</remarks>
    public Func<CancellationToken, Task<WorkloadData>> LoadDataAsync { get => field ?? LoadPreparedAsync; init; }

    /// <summary>
    /// Loads data that <see cref="LoadDataAsync"/> cannot describe: datasets that are not in memory, a validation split, or a model that
    /// depends on the data. Every rank calls it, and must get the same data.
    /// </summary>
    public Func<CancellationToken, Task<TrainingData>>? PrepareAsync { get; init; }

    /// <summary>
    /// Checks the user's data without loading LibTorch, before any worker starts or any file is written; null if there is nothing to check.
    /// It throws <see cref="InvalidDataException"/> for bad data.
    /// </summary>
    public Func<DataInspection>? InspectData { get; init; }

    /// <summary>
    /// Maps the zero-based step and the number of steps in all epochs to a factor for the learning rate, applied on top of the warm-up.
    /// Null keeps the rate constant.
    /// </summary>
    public Func<long, long, double>? LearningRateSchedule { get; init; }

    /// <summary>
    /// Completes the user's LoRA options for this workload's models: default targets, or a head that stays trainable. Null keeps them.
    /// </summary>
    public Func<LoraOptions, LoraOptions>? ConfigureLora { get; init; }

    /// <summary>
    /// The mean number of tokens in a training sample of a language model without <see cref="Language"/>. With it, a run reports its
    /// perplexity and tokens per second.
    /// </summary>
    public double? TokensPerSample { get; init; }

    /// <summary>The shape of one sample's features; empty for a vector.</summary>
    public IReadOnlyList<long> SampleShape { get; init; } = [];

    /// <summary>The data that must be downloaded, or null if all data is bundled with Skein.</summary>
    internal ExternalData? External { get; init; }

    /// <summary>The default hyperparameters, used by every model that does not define its own.</summary>
    public required Hyperparameters Defaults { get; init; }

    /// <summary>Maps outputs and labels to the mean loss over the batch.</summary>
    public Func<Tensor, Tensor, Tensor> Loss { get; init; } = static (output, labels) => nn.functional.cross_entropy(output, labels);

    /// <summary>The objective that training minimizes. Default: <see cref="Loss"/>, as a mean over samples.</summary>
    public Objective Objective
    {
        get => field ?? new Objective(Loss);
        init;
    }

    /// <summary>
    /// Computes workload-specific test metrics by name, with the model in evaluation mode and without gradients. Null if the workload has
    /// no metrics beyond loss and accuracy.
    /// </summary>
    public Func<nn.Module<Tensor, Tensor>, WorkloadData, IReadOnlyDictionary<string, double>>? Evaluate { get; init; }

    /// <summary>Compares a model with the workload's own baseline, wherever <see cref="Evaluate"/> runs; null if it has none.</summary>
    internal Func<nn.Module<Tensor, Tensor>, WorkloadData, Data.Prediction.BaselineComparison?>? CompareWithBaseline { get; init; }

    /// <summary>
    /// Returns the sample indices of each data source, such as a hospital, for use as natural federated clients. Training and test data
    /// have the same sources in the same order, and a source may be empty. Null if the data has a single source.
    /// </summary>
    public Func<InMemoryDataset, IReadOnlyList<IReadOnlyList<int>>>? NaturalClients { get; init; }

    /// <summary>The text and tokenizer settings of a language-model workload; null for other workloads.</summary>
    internal LanguageOptions? Language { get; init; }

    /// <summary>
    /// Describes the named model for <c>model.json</c>, with its task, preprocessing and labels. Null records only the names and the input
    /// shape.
    /// </summary>
    public Func<string, ModelDescription>? DescribeModel { get; init; }

    /// <summary>The current values of the settings that <see cref="Configurable"/> has declared; empty for other workloads.</summary>
    public IReadOnlyDictionary<string, object> Settings { get; internal init; } = FrozenDictionary<string, object>.Empty;

    /// <summary>Creates the float32 model without reading pretrained weights, whose files may have moved; null if it has none.</summary>
    internal Func<nn.Module<Tensor, Tensor>>? CreateDeferredModel { get; init; }

    /// <summary>Estimates a pretrained model's peak in bytes, on one worker's CPU or GPU and for any parallel plan; or null.</summary>
    internal Func<MemoryUse, double>? EstimateMemory { get; init; }

    /// <summary>The sizes behind <see cref="EstimateMemory"/>; null without it.</summary>
    internal ITransformerFootprint? Footprint { get; init; }

    /// <summary>Implements <see cref="TaskData.EstimateMemory"/>, or adds the data to <see cref="EstimateMemory"/>.</summary>
    internal Func<MemoryUse, MemoryNeed?>? EstimateHostMemory { get; init; }

    /// <summary>Whether its models' FLOPs are those of their convolutions and linear layers on <see cref="SampleShape"/>.</summary>
    internal bool IsConvolutional { get; init; }

    /// <summary>The sizes of the data and the model.</summary>
    internal JobSize Size { get; init; } = new(Samples: 0);

    /// <summary>The stand-in that the planner times in place of a transformer with an <see cref="EstimateMemory"/>; or null.</summary>
    internal TransformerMiniature? Miniature { get; init; }

    /// <summary>Builds a large model with only its first blocks, to be timed, and returns the number of blocks left out; or null.</summary>
    internal Func<(nn.Module<Tensor, Tensor> Model, int OmittedBlocks)>? CreateExcerpt { get; init; }

    /// <summary>
    /// Maps a model's name and a size to the recipes that jobs choose from. A pure function. Null gives jobs the same
    /// <see cref="DefaultsOf"/> as programs.
    /// </summary>
    internal Func<string, JobSize, ModelRecipes>? Recipes { get; init; }

    private Func<IReadOnlyDictionary<string, object>, Workload>? Factory { get; init; }

    /// <summary>
    /// Creates a workload with settings of its own, which <c>--set NAME=VALUE</c> changes and <c>skein tune</c> searches. Runs and model
    /// folders record them.
    /// </summary>
    /// <param name="defaults">Each setting's default: an int, double, bool or string. Names are simple words.</param>
    /// <param name="create">
    /// Returns the whole workload for the settings, which have the types of their defaults. It must not load data, and may refuse a value
    /// with an <see cref="ArgumentException"/>. Its result replaces the workload, including any later change made with <c>with</c>.
    /// </param>
    /// <exception cref="ArgumentException">A name or the type of a default is not valid.</exception>
    public static Workload Configurable(Dictionary<string, object> defaults, Func<IReadOnlyDictionary<string, object>, Workload> create)
    {
        ArgumentNullException.ThrowIfNull(defaults);
        ArgumentNullException.ThrowIfNull(create);
        if (defaults.FirstOrDefault(static one => !IsWord(one.Key) || one.Value is not (int or double or bool or string)).Key is { } name)
        {
            throw new ArgumentException($"the setting '{name}' needs a simple word as its name, and an int, double, bool or string");
        }

        OrderedDictionary<string, object> settings = new(defaults);
        return create(settings) with { Settings = settings, Factory = create };
    }

    /// <summary>Returns the built-in or registered workload with the given name, or null.</summary>
    public static Workload? Find(string name) => All.Concat(Registered).FirstOrDefault(workload => workload.Name == name);

    /// <summary>Makes a custom workload available by its name in this process. Registering the same one again has no effect.</summary>
    /// <exception cref="ArgumentException">The name is taken or is not a simple word, or the workload has no model.</exception>
    public static void Register(Workload workload)
    {
        ArgumentNullException.ThrowIfNull(workload);
        string name = workload.Name;
        if (!IsWord(name))
        {
            throw new ArgumentException($"the workload name '{name}' is not valid: use letters, digits, dashes and underscores");
        }

        if (workload.Models.Count == 0) throw new ArgumentException($"the workload '{name}' has no model: add one to {nameof(Models)}");
        lock (Registration)
        {
            Workload? known = Find(name);
            if (known is null) Registered = [.. Registered, workload];
            else if (!ReferenceEquals(known, workload))
            {
                throw new ArgumentException($"the workload name '{name}' is taken: choose another");
            }
        }
    }

    /// <summary>Loads the data for training, through <see cref="PrepareAsync"/> or else <see cref="LoadDataAsync"/>.</summary>
    public async Task<TrainingData> LoadAsync(CancellationToken cancellationToken = default)
    {
        if (PrepareAsync is not null)
        {
            TrainingData prepared = await PrepareAsync(cancellationToken).ConfigureAwait(false);
            return prepared.PreprocessedBy(prepared.Fitted ?? this);
        }

        WorkloadData data = await LoadDataAsync(cancellationToken).ConfigureAwait(false);
        return new TrainingData(data.Train, data.Test);
    }

    /// <summary>Creates the named model with parameters determined only by the seed. Reseeds LibTorch's generator.</summary>
    /// <param name="name">One of <see cref="Models"/>.</param>
    /// <param name="seed">Seeds the parameters.</param>
    /// <param name="embedding">Supplies the model's embedding tables, if it has any. Null: <see cref="LocalEmbedding.Create"/>.</param>
    /// <exception cref="ArgumentException">There is no such model; the message lists them.</exception>
    public nn.Module<Tensor, Tensor> CreateModel(string name, long seed, Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? embedding = null)
    {
        ModelChoice choice = Choice(name);
        return Seeded(seed, () => choice.Create(embedding ?? LocalEmbedding.Create));
    }

    /// <summary>Returns the default hyperparameters of the named model.</summary>
    /// <exception cref="ArgumentException">There is no such model; the message lists them.</exception>
    public Hyperparameters DefaultsOf(string name) => Choice(name).Defaults ?? Defaults;

    /// <summary>
    /// Returns this workload configured for one language model and text. Unset values of <paramref name="options"/> use the model's
    /// defaults.
    /// </summary>
    /// <exception cref="ArgumentException">The workload is not a language model, the model is unknown, or an option is invalid.</exception>
    public Workload WithLanguage(string model, LanguageOptions options)
    {
        ArgumentNullException.ThrowIfNull(options);
        if (Language is null) throw new ArgumentException($"{Name} is not a language model, so language options do not apply");
        return LanguageModel.Create(Choice(model).Name, options);
    }

    /// <summary>Returns the description of the named model.</summary>
    /// <exception cref="ArgumentException">There is no such model; the message lists them.</exception>
    public ModelChoice Choice(string name) => Models.FirstOrDefault(model => model.Name == name)
        ?? throw new ArgumentException(
            $"{Name} has no model '{name}', only {string.Join(", ", Models.Select(model => model.Name))}", nameof(name));

    /// <summary>Creates a model whose parameters depend only on the seed. Reseeds LibTorch's generator.</summary>
    internal static nn.Module<Tensor, Tensor> Seeded(long seed, Func<nn.Module<Tensor, Tensor>> create)
    {
        using Lock.Scope seeding = Core.HostProcess.GeneratorLock.EnterScope();
        random.manual_seed(seed);
        if (cuda.is_available()) cuda.manual_seed_all(seed);
        return create();
    }

    /// <summary>Returns this workload with settings changed by <c>NAME=VALUE</c> assignments.</summary>
    /// <exception cref="ArgumentException">A setting is not declared, or its value is not valid.</exception>
    internal Workload With(IReadOnlyList<string>? assignments)
    {
        if (assignments is not { Count: > 0 }) return this;
        OrderedDictionary<string, object> settings = WorkloadSettings.Parse(this, assignments);
        return (Factory?.Invoke(settings) ?? this) with { Name = Name, Settings = settings, Factory = Factory };
    }

    /// <summary>Returns this workload with the settings that a model was trained with.</summary>
    internal Workload AsIn(ModelDescription description) => Factory is null ? this : With(description.Settings);

    private static bool IsWord(string name) =>
        name is [not '-', ..] && name.All(static letter => char.IsLetterOrDigit(letter) || letter is '-' or '_');

    private async Task<WorkloadData> LoadPreparedAsync(CancellationToken cancellationToken) => PrepareAsync is null
        ? throw new InvalidOperationException($"the workload '{Name}' has no data: set {nameof(LoadDataAsync)} or {nameof(PrepareAsync)}")
        : (await PrepareAsync(cancellationToken).ConfigureAwait(false)).InMemory();
}

/// <summary>One of a workload's models: its name, factory and default hyperparameters.</summary>
/// <param name="Name">The name on the command line.</param>
/// <param name="Create">
/// Makes the model with parameters drawn from LibTorch's generator, and its embedding tables, if it has any, by the given factory.
/// </param>
/// <param name="Defaults">Settings that train it well. Null: those of the workload.</param>
/// <param name="FlopsPerToken">The floating-point operations per token for the forward and backward passes; null if unknown.</param>
/// <param name="TensorPlan">The model's tensor-parallel plan, or null if it has none.</param>
public sealed record ModelChoice(
    string Name,
    Func<Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>, nn.Module<Tensor, Tensor>> Create,
    Hyperparameters? Defaults = null,
    double? FlopsPerToken = null,
    Func<nn.Module, TensorParallelPlan>? TensorPlan = null)
{
    /// <summary>Builds the same model with <see cref="DeferredWeights"/>; null if it has no such variant.</summary>
    internal Func<nn.Module<Tensor, Tensor>>? CreateDeferred { get => ReferenceEquals(Create, deferredFor) ? field : null; init; }

    // A copy with another Create is another model.
    private readonly Delegate deferredFor = Create;
}

/// <summary>The hyperparameters of a training run.</summary>
/// <param name="Epochs">Passes over the training data.</param>
/// <param name="BatchSize">Samples per optimizer step over all workers. The built-in ones divide by 1, 2, 3 and 4.</param>
/// <param name="Optimizer"><c>sgd</c>, <c>momentum</c>, <c>adam</c> or <c>adamw</c>.</param>
/// <param name="LearningRate">The learning rate after the warm-up.</param>
/// <param name="WarmupSteps">
/// The number of steps of linear learning-rate warm-up (Goyal et al. 2017, "Accurate, large minibatch SGD"). Unstable first steps also
/// amplify rounding differences between world sizes.
/// </param>
/// <param name="WeightDecay">The optimizer's weight decay, 0 or more. Null: 0.01 for <c>adamw</c>, 0 for the others.</param>
public sealed record Hyperparameters(
    int Epochs, int BatchSize, string Optimizer, double LearningRate, int WarmupSteps = 0, double? WeightDecay = null)
{
    /// <summary>The norm to which gradients are clipped. Null (the default): no clipping.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>
    /// Returns the learning rate at the zero-based <paramref name="step"/> of a linear warm-up to <paramref name="learningRate"/>.
    /// </summary>
    public double LearningRateAt(long step, double learningRate) => learningRate * Math.Min(1, (step + 1.0) / Math.Max(1, WarmupSteps));

    /// <summary>Returns the epochs without improvement after which training on a user's data stops.</summary>
    internal int Patience() => 3 + (Epochs / 3);

    internal static double CosineDecay(long step, long steps) => CosineDecay((double)step / steps);

    /// <summary>Returns the factor on the learning rate once a share of the training is done.</summary>
    internal static double CosineDecay(double progress)
    {
        const double Final = 0.01;
        return Final + ((1 - Final) * (1 + Math.Cos(Math.PI * Math.Min(1, progress))) / 2);
    }
}

/// <summary>The training and test splits of a dataset. Owns both.</summary>
/// <param name="Train">The training split.</param>
/// <param name="Test">The test split.</param>
public sealed record WorkloadData(InMemoryDataset Train, InMemoryDataset Test) : IDisposable
{
    /// <summary>Disposes the training and test datasets.</summary>
    public void Dispose()
    {
        Train.Dispose();
        Test.Dispose();
    }
}
