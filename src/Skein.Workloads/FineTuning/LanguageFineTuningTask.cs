using Skein.Core.Runs;
using Skein.Training.Checkpointing;

namespace Skein.Workloads.FineTuning;

/// <summary>Fine-tunes a pretrained causal language model.</summary>
/// <remarks>
/// If <c>--test-data</c> is the training file, nothing is held out, training does not stop early, and the last step is saved. This lets a
/// model memorize its examples. <c>--packing</c> trains faster on short examples, but needs more memory.
/// </remarks>
internal sealed class LanguageFineTuningTask : FineTuningTask
{
    private const string Summary =
        "a causal language model learns from text, prompts and completions, or messages; to classify text, use a BERT model";

    private static readonly string[] OfTargets = ["--target", "--ignore", "--column", "--positive"];

    public override TaskTraits Traits { get; } = TraitsOf(Summary) with
    {
        Goals = [ModelTasks.LanguageModel],
        Options = [.. TaskOptions.OfTables.Except(OfTargets), "--context", "--chat-template", "--packing", "--group-column"],
        PreprocessingKind = FineTuningWorkload.Name,
        PredictsFiles = false,
    };

    public override bool Claims(TaskOptions options) => options.Pretrained is not null;

    public override string GetLossUnit(TaskData data)
    {
        string folder = data.Options.Pretrained!;
        string tokenizer = Path.Combine(folder, "tokenizer.json");
        return RunMeasures.FormatTokenUnit(File.Exists(tokenizer) ? ModelFiles.Sha256(tokenizer)[..8] : $"of {Path.GetFileName(folder)}");
    }

    // An adapter continues on its base model. Any other model folder is a Hugging Face folder with merged weights.
    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial)
    {
        var options = new Dictionary<string, object?> { ["--model"] = initial.Folder };
        if (InitialAdapter.Of(initial) is not { } adapter) return options;
        (options["--lora"], options["--lora-alpha"]) = (adapter.Rank, adapter.Alpha);
        if (adapter.HasBase) options["--model"] = adapter.Base;
        return options;
    }

    public override Workload Check(TaskOptions options)
    {
        FineTuningOptions settings = SettingsOf(options);
        bool grows = options.Resolved.Choose("fits-context", true);
        if (settings.Context is null && options.Initial?.Description.Input?.Shape[0] is { } earlier)
        {
            settings = settings with { UsualContext = (int)earlier };
            grows &= options.Resolved.Choose("grows-initial-context", true);
        }

        settings = settings with { GrowsContext = grows && settings.Context is null };
        return FineTuningWorkload.ForLanguageModel(Open(options), DescribeData(options), settings);
    }
}
