using Skein.Workloads.Tasks;

namespace Skein.Workloads.FineTuning;

/// <summary>Fine-tunes a pretrained causal language model.</summary>
internal sealed class LanguageFineTuningTask : FineTuningTask
{
    public override string Summary =>
        "a causal language model learns from text, prompts and completions, or messages; to classify text, use a BERT model";

    public override IReadOnlyList<string> Goals => [ModelTasks.LanguageModel];

    public override IReadOnlyList<string> Options =>
        [.. TaskOptions.OfTables.Except(["--target", "--ignore", "--column", "--positive"]), "--context", "--chat-template", "--packing"];

    public override string PreprocessingKind => FineTuningWorkload.Name;

    public override ExportedInput ExportedInput => ExportedInput.None;

    public override bool Claims(TaskOptions options) => options.Pretrained is not null;

    // An adapter continues on its base model. Any other model folder is a Hugging Face folder with merged weights.
    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial)
    {
        var options = new Dictionary<string, object?> { ["--model"] = initial.Folder };
        if (InitialAdapter.Of(initial) is not { } adapter) return options;
        (options["--lora"], options["--lora-alpha"]) = (adapter.Rank, adapter.Alpha);
        if (adapter.HasBase) options["--model"] = adapter.Base;
        return options;
    }

    public override Workload Create(TaskOptions options)
    {
        var data = new LanguageData(options.Data)
        {
            TestData = options.TestData,
            ValidationSplit = options.ValidationSplit,
            Seed = options.Seed,
            Table = options.Reading,
            ChatTemplateFile = options.Get<string>("--chat-template"),
            IsPacked = options.Get<bool>("--packing"),
            Initial = options.Initial,
        };
        FineTuningOptions settings = SettingsOf(options);
        settings = settings with { Context = settings.Context ?? (int?)options.Initial?.Description.Input?.Shape[0] };
        return FineTuningWorkload.ForLanguageModel(Open(options), data, settings);
    }
}
