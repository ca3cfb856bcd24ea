using System.Text.Json;
using Skein.Training;
using Skein.Training.Kernels.Attention;
using Skein.Training.LibTorch;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>A <see cref="Gpt"/> that learns to continue a text: the King James Bible, or any other.</summary>
internal static class LanguageModel
{
    internal const string PreprocessingKind = "tokens";

    private static readonly Size[] Sizes =
    [
        new(
            "gpt-tiny", GptConfiguration.Tiny, "bytes", 64,
            new Hyperparameters(Epochs: 1, BatchSize: 24, Optimizer: "adamw", LearningRate: 2e-3, WarmupSteps: 100)),
        new(
            "gpt-small", GptConfiguration.Small, "bytes", 256,
            new Hyperparameters(Epochs: 3, BatchSize: 24, Optimizer: "adamw", LearningRate: 1e-3, WarmupSteps: 100, WeightDecay: 0.1)),
        new(
            "gpt2", GptConfiguration.Gpt2, "gpt2", 1024,
            new Hyperparameters(Epochs: 3, BatchSize: 24, Optimizer: "adamw", LearningRate: 6e-4, WarmupSteps: 100, WeightDecay: 0.1)),
    ];

    internal static Workload Workload { get; } = Create(null, new LanguageOptions());

    /// <summary>Returns the workload whose data suits a model. A null or unknown name selects the first model.</summary>
    /// <exception cref="ArgumentException">An option makes no sense.</exception>
    internal static Workload Create(string? model, LanguageOptions options)
    {
        options.Validate();
        LanguageOptions chosen = FindSize(model).Fill(options);
        return new Workload
        {
            Name = "language-model",
            Description = "a transformer that learns to continue the King James Bible, or any other text",
            Models = [.. Sizes.Select(size => size.ToChoice(options))],
            LoadDataAsync = _ => Task.FromResult(TextWindows.Load(chosen)),
            Defaults = Sizes[0].Defaults,
            Recipes = (name, size) => ListRecipes(FindSize(name), options, size),
            Loss = CrossEntropy,
            // Over positions that count, however many each window has.
            Objective = new Objective(static (logits, labels) => LossSum.CrossEntropy(logits, labels, classDimension: -1)),
            NaturalClients = chosen.TextFile is null
                ? windows => BibleBooks.Divide(windows, TextTokenizer.Create(chosen.Tokenizer!))
                : null,
            Language = chosen,
            DescribeModel = name => Describe(name, Array.Find(Sizes, size => size.Name == name)!.Fill(options)),
            EstimateHostMemory = use => Array.Find(Sizes, size => size.Name == use.Model) is { } known
                ? LanguageFootprint.Estimate(known.ShapeFor(options), use)
                : null,
        };
    }

    /// <summary>Returns a job's workload with the stored or default tokenizer and context length, and records those.</summary>
    /// <exception cref="ArgumentException">An option or a stored value makes no sense.</exception>
    internal static Workload Choose(string? textFile, TaskOptions job)
    {
        Size size = FindSize(job.Model);
        string tokenizer = job.Resolved.Choose("tokenizer", size.Tokenizer);
        int context = job.Resolved.Choose("context", size.Context);
        return Create(job.Model, new() { TextFile = textFile, Tokenizer = job.Tokenizer ?? tokenizer, Context = job.Context ?? context });
    }

    /// <summary>Returns the tokenizer and context length that a model folder records.</summary>
    /// <exception cref="JsonException">The description has neither.</exception>
    internal static LanguageOptions OptionsOf(ModelDescription description) =>
        description.Preprocessing.Deserialize<LanguageOptions>(ModelDescription.Json) is { Tokenizer: not null, Context: not null } options
            ? options with { TextFile = null }
            : throw new JsonException("'preprocessing' lacks the tokenizer or the context length");

    internal static ModelDescription Describe(string model, LanguageOptions options) => new()
    {
        Architecture = new("language-model", model),
        Task = ModelTasks.LanguageModel,
        Preprocessing = new() { ["kind"] = PreprocessingKind, ["tokenizer"] = options.Tokenizer, ["context"] = options.Context },
        Input = new("int64", [options.Context!.Value]),
    };

    internal static bool HasModel(string? name) => Array.Exists(Sizes, size => size.Name == name);

    internal static Gpt Build(GptConfiguration shape) =>
        CausalAttention.HasLargeProducts(shape.Context) ? OneDnnMatmul.Prefer(new Gpt(shape)) : new Gpt(shape);

    private static ModelRecipes ListRecipes(Size model, LanguageOptions options, JobSize size)
    {
        var classic = new Recipe(model.Defaults, Decay: null);
        if (model != Sizes[0]) return new(classic) { SplitsExactly = true };
        bool isBible = model.Fill(options) == model.Fill(new LanguageOptions());
        return new(classic, MuonRecipe.Create(model.ShapeFor(options), isBible, size)) { SplitsExactly = true };
    }

    private static Size FindSize(string? model) => Array.Find(Sizes, size => size.Name == model) ?? Sizes[0];

    /// <summary>The mean over all positions, in float32: sums of small probabilities are no good in fewer bits.</summary>
    private static Tensor CrossEntropy(Tensor logits, Tensor labels) =>
        nn.functional.cross_entropy(logits.flatten(0, 1).to(float32), labels.flatten());

    private sealed record Size(string Name, Func<int, int, GptConfiguration> Shape, string Tokenizer, int Context, Hyperparameters Defaults)
    {
        public LanguageOptions Fill(LanguageOptions options) =>
            options with { Tokenizer = options.Tokenizer ?? Tokenizer, Context = options.Context ?? Context };

        public GptConfiguration ShapeFor(LanguageOptions options)
        {
            LanguageOptions chosen = Fill(options);
            return Shape(TextTokenizer.Create(chosen.Tokenizer!).Vocabulary, chosen.Context!.Value);
        }

        public ModelChoice ToChoice(LanguageOptions options)
        {
            GptConfiguration shape = ShapeFor(options);
            return new ModelChoice(Name, _ => Build(shape), Defaults, shape.FlopsPerToken, _ => TensorParallelPlan.Transformer(shape.Heads))
            {
                CreateDeferred = () => Build(shape with { DefersWeights = true }),
            };
        }
    }
}
