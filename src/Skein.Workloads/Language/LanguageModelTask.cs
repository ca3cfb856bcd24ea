using Skein.Core.Files;

namespace Skein.Workloads.Language;

/// <summary>Trains a built-in transformer from scratch to continue a text.</summary>
internal sealed class LanguageModelTask : LearningTask
{
    private const string TokenizerFile = "tokenizer.tiktoken";

    public override TaskTraits Traits { get; } =
        new(ModelTasks.LanguageModel, "a built-in language model has a fixed size, and learns to continue a text")
        {
            Goals = [ModelTasks.LanguageModel],
            Options = ["--tokenizer", "--context", .. TextWindows.Options],
            DividesData = true,
            PreprocessingKind = LanguageModel.PreprocessingKind,
            ExportedInput = ExportedInput.Tokens,
            PredictsFiles = false,
            HasFixedDefaults = true,
            PrefersBFloat16 = true,
            Files = [TokenizerFile],
        };

    public override bool Claims(TaskOptions options) => options is { Goal: ModelTasks.LanguageModel, Pretrained: null };

    public override Workload Check(TaskOptions options)
    {
        Workload workload = LanguageModel.Choose(options.Data, options);
        if (options.Initial is not { } initial) return workload;
        ModelChoice kept = workload.Choice(initial.Description.Architecture.Model);
        return workload with { Models = [kept with { Create = embedding => initial.LoadInto(kept.Create(embedding)) }] };
    }

    public override TaskData Prepare(TaskOptions options) => new NetworkData(this, options, TextWindows.Fit(Check(options), options));

    public override IReadOnlyDictionary<string, object?>? OptionsFixedBy(InitialModel initial)
    {
        if (initial.Description.Architecture.Workload != Name) return null;
        LanguageOptions kept = LanguageModel.OptionsOf(initial.Description);
        return new Dictionary<string, object?>
        {
            ["--task"] = ModelTasks.LanguageModel,
            ["--model"] = initial.Description.Architecture.Model,
            ["--tokenizer"] = kept.Tokenizer,
            ["--context"] = kept.Context,
        };
    }

    // The vocabulary lets other programs tokenize. Bytes need none.
    protected override void AddFiles(ModelToSave saved, string staged)
    {
        if (LanguageModel.OptionsOf(saved.Description).Tokenizer != "gpt2") return;
        DurableFile.Write(Path.Combine(staged, TokenizerFile), static file =>
        {
            using var lines = new StreamWriter(file, leaveOpen: true);
            foreach ((ReadOnlyMemory<byte> token, int rank) in BytePairEncoder.ReadGpt2().OrderBy(static entry => entry.Value))
            {
                lines.Write($"{Convert.ToBase64String(token.Span)} {rank}\n");
            }
        });
    }
}
