using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;
using static Skein.Workloads.Pretraining.PretrainingRequest;

namespace Skein.Workloads.Pretraining;

/// <summary>Trains a language model on a corpus. It is a fine-tune that starts from random weights, with a recipe of its own.</summary>
/// <remarks>
/// Its model has no chat template. Fine-tuning adds ChatML, and extends the context to <c>--context</c>, by default 512. A job trains a
/// built-in GPT instead if <c>--model</c> names one, or if it has <c>--tokenizer bytes</c>, <c>--tokenizer gpt2</c> or <c>--lora</c>
/// without a size, a budget or a vocabulary.
/// <para>
/// The default vocabulary has 512 to 32,768 tokens, depending on the model and the corpus. The default context has 64 to 2,048, depending
/// on the model and <c>--tokens</c>. Every host needs the file of <c>--tokenizer</c>. The weights with the lowest validation loss are
/// saved.
/// </para>
/// </remarks>
internal sealed class PretrainingTask : FineTuningTask
{
    /// <summary>The name of the model that <c>--model-size</c> shapes. Plain "llama" may well be a user's folder.</summary>
    public const string Model = "new-llama";

    // About a megabyte of text.
    private const int MaxScoredTokens = 1 << 18;

    private static readonly string[] OwnOptions = [ModelSize, Budget, Vocabulary];

    public override TaskTraits Traits { get; } = TraitsOf("a new language model learns to continue a text") with
    {
        Name = ModelTasks.LanguageModel,
        Goals = [ModelTasks.LanguageModel],
        Options = [.. OwnOptions, Tokenizer, "--context", .. TextWindows.Options, .. TableOptions.Flags],
        PreprocessingKind = FineTuningWorkload.Name,
        ExportedInput = ExportedInput.Tokens,
        PredictsFiles = false,
        MaxBudgetEpochs = PretrainingRecipe.MaxEpochs,
    };

    /// <summary>Returns the workload whose splits are those of a saved model's run.</summary>
    public static Workload OpenSplits(string folder, int context, TaskOptions run) =>
        FineTuningWorkload.ForLanguageModel(PretrainedModel.Open(folder), DescribeCorpus(run), CreateSettings(run, context));

    public override bool Claims(TaskOptions options)
    {
        if (options.Pretrained is not null) return NamesConfig(options);
        if (options.Goal != ModelTasks.LanguageModel || LanguageModel.HasModel(options.Model)) return false;
        if (options.Model == Model || options.Given.Intersect(OwnOptions).Any()) return true;
        bool needsBuiltIn = TextTokenizer.Names.Contains(options.Tokenizer) || options is { Lora: not null } or { Context: 1 };
        return options is { Model: null, Rules.PretrainsLlama: true } && !needsBuiltIn;
    }

    public override Workload Check(TaskOptions options)
    {
        _ = Parse(options);
        return new()
        {
            Name = Name,
            Description = Traits.Summary,
            Models = [new(options.Pretrained ?? Model, DeferredWorkload.Unfitted, TensorPlan: static _ => new([]))],
            Defaults = PretrainingRecipe.Classic,
            Language = new() { TextFile = options.Data, Tokenizer = options.Tokenizer, Context = options.Context },
        };
    }

    public override TaskData Prepare(TaskOptions options)
    {
        PretrainingRequest request = Parse(options);
        LanguageData data = DescribeCorpus(options);
        List<Notice> notices = [];
        (PretrainedModel model, int context) = options.Initial is null
            ? new NewModel(options, request, notices).Create(data, CreateSettings(options, options.Context))
            : OpenInitial(options, notices);
        return new NetworkData(this, options, FineTuningWorkload.ForSequences(model, data, CreateSettings(options, context), Fit));

        Workload Fit(Workload workload, DataReport report, TrainingData splits)
        {
            workload = PretrainingRecipe.Apply(Rename(workload, model, context, options), request.Tokens);
            notices.AddRange(PretrainingRecipe.NoteRepetitions(workload));
            report = new([.. report.Lines, DescribeSize(model)], [.. report.Notices, .. notices]);
            return workload.WithData(report, _ => splits);
        }
    }

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial) =>
        new Dictionary<string, object?> { ["--task"] = ModelTasks.LanguageModel, ["--model"] = initial.Folder };

    private static LanguageData DescribeCorpus(TaskOptions options) => DescribeData(options) with { JoinsDocuments = true };

    private static FineTuningOptions CreateSettings(TaskOptions options, int? context)
    {
        // A fine-tune's default context is not stored, since this task has its own.
        FineTuningOptions settings = SettingsOf(options with { Resolved = ResolvedGroup.CreateEmpty() });
        return settings with
        {
            Context = context,
            ChecksExamples = options.ChecksExamples(),
            Corpus = settings.Corpus with { MaxScoredTokens = MaxScoredTokens },
        };
    }

    private static (PretrainedModel Model, int Context) OpenInitial(TaskOptions options, List<Notice> notices)
    {
        foreach (string option in options.Given.Intersect([ModelSize, Vocabulary, Tokenizer]))
        {
            notices.Add(NoticeCode.UnusedOption, $"{option} has no effect, because --init-from keeps the model and its tokenizer");
        }

        PretrainedModel model = Open(options);
        return (model, options.Context ?? (int?)options.Initial!.Description.Input?.Shape[0] ?? model.Context);
    }

    private static string DescribeSize(PretrainedModel model)
    {
        GptConfiguration shape = model.Config.Shape;
        return $"  {"size",-11} {model.Config.CountParameters():N0} parameters: {Plural.Count(shape.Layers, "layer")} of width "
            + $"{shape.Width:N0}, and a vocabulary of {shape.Vocabulary:N0}";
    }

    // A run keeps the name and the fields that this command has with a built-in model.
    private Workload Rename(Workload fineTune, PretrainedModel model, int context, TaskOptions options)
    {
        string tokenizer = FineTunedModel.TokenizerChecksum(model)[..8];
        ModelChoice choice = fineTune.Models[0] with { Name = options.Pretrained ?? Model, FlopsPerToken = model.FlopsPerToken(context) };
        return fineTune with
        {
            Name = Name,
            Models = [choice],
            Language = new() { TextFile = options.Data, Tokenizer = tokenizer, Context = context },
            DescribeModel = Describe,
        };

        ModelDescription Describe(string name)
        {
            ModelDescription description = fineTune.DescribeModel!(name);
            JsonObject preprocessing = description.Preprocessing!.DeepClone().AsObject();
            preprocessing["tokenizer"] = TokenizerFile.Name;
            preprocessing["vocabulary"] = model.Vocabulary;
            return description with { Architecture = description.Architecture with { Workload = Name }, Preprocessing = preprocessing };
        }
    }
}
