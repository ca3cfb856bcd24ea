using Skein.Core.Numerics;
using Skein.Data;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Language;

/// <summary>Writes a language model's answers to a table of prompts, or scores them against the table's own answers.</summary>
/// <remarks>
/// A sampled answer depends only on the seed, its prompt and its row's number. A base model that Skein pretrained continues the end of a
/// prompt that is too long. In a score, a prompt that is too long counts as an empty answer, and conversations that end with a tool call or
/// without an answer are left out. For a built-in model, exact match and chrF replace the loss. A malformed row is an error, and no output
/// is written.
/// </remarks>
/// <param name="folder">The stored model.</param>
/// <param name="module">Its network, which all workers share. Disposed with this predictor.</param>
internal sealed class LanguagePredictor(LanguageModelFolder folder, nn.Module<Tensor, Tensor> module)
    : TaskPredictor(ModelTasks.LanguageModel, module, ["--copy", .. PredictionOptions.LanguageFlags])
{
    // Several batches, so that a chunk's batch stays full for most of its time.
    private const int RowsPerChunk = 4 * GenerationBatch.Capacity;

    private long generatedTokens;

    /// <summary>The number of tokens that this process has generated, including end-of-sequence tokens.</summary>
    public long GeneratedTokens => Interlocked.Read(ref generatedTokens);

    internal override bool DividesRows => true;

    /// <summary>Loads a stored model onto a device, in a dtype or else in that of <see cref="InferenceDtype"/>.</summary>
    public static Predictor Load(string path, Device device, WeightDtype? dtype)
    {
        var stored = LanguageModelFolder.Open(path);
        return OverlapCheck.Attach(new LanguagePredictor(stored, stored.Load(device, dtype)), path);
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options)
    {
        GenerationOptions settings = ChooseSettings(options);
        var prompts = PromptTable.Open(folder, data, options, isScored: false);
        if (settings.Temperature > 0) prompts.CountEarlierRows();
        var prediction = new ColumnSpec("prediction", ColumnKind.Text) { KeepsEmptyTexts = true };
        ColumnSpec reasoning = prediction with { Name = prompts.Copied.Contains("reasoning") ? "predicted_reasoning" : "reasoning" };
        List<ColumnSpec> specs = [.. prompts.CopiedSpecs, prediction];
        if (prompts.Reasoning is not null) specs.Add(reasoning);
        return new(prompts.Files, specs, Batches()) { Conclude = options.Group.Size > 1 ? prompts.Conclude : null };

        IEnumerable<IReadOnlyList<Column>> Batches()
        {
            foreach (Answer[] answers in AnswerAll(prompts, settings, options))
            {
                List<Column> columns = [.. prompts.Copied.Select((name, at) => Collect(name, answer => answer.Row.Copied[at]))];
                columns.Add(Collect(prediction.Name, static answer => answer.Text));
                if (prompts.Reasoning is not null) columns.Add(Collect(reasoning.Name, static answer => answer.Reasoning));
                yield return columns;

                Column Collect(string name, Converter<Answer, string?> cell) => Column.FromTexts(name, Array.ConvertAll(answers, cell));
            }

            if (options.Group.Size == 1) prompts.Conclude();
        }
    }

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        GenerationOptions settings = ChooseSettings(options);
        var prompts = PromptTable.Open(folder, data, options, isScored: true);
        if (settings.Temperature > 0) prompts.CountEarlierRows();
        var score = new AnswerScore();
        options.Group.Together(() =>
        {
            foreach (Answer answer in AnswerAll(prompts, settings, options).SelectMany(static answers => answers))
            {
                score.Add(answer.Text ?? "", answer.Row.Reference!);
            }
        });
        score.Merge(options.Group);
        if (score.Rows == 0) throw PromptTable.LacksAnswers(data);
        prompts.Conclude();
        return new(score.Rows, new Dictionary<string, double> { ["exact_match"] = score.ExactMatch, ["chrf"] = score.ChrF })
        {
            Unit = "answers",
        };
    }

    // The position gives copies of a prompt different samples, and the prompt keeps files with one seed independent.
    private static long ChooseStream(PromptRow row) =>
        (long)row.Tokens!.Aggregate(SplitMix64.Hash((ulong)row.Position), static (hash, token) => SplitMix64.Hash(hash ^ (uint)token));

    // Each worker gets an equal part of the last rows, or of a small file.
    private static IEnumerable<PromptRow[]> Divide(IEnumerable<PromptRow> rows, int workers) =>
        rows.Chunk(workers * RowsPerChunk).SelectMany(round => round.Chunk((round.Length + workers - 1) / workers));

    private GenerationOptions ChooseSettings(PredictionOptions options)
    {
        bool asksToSample = options.TopK is not null || options.TopP is not null;
        GenerationOptions defaults = asksToSample ? folder.Defaults : folder.Defaults with { Temperature = 0 };
        GenerationOptions settings = defaults.Override(options.Tokens, options.Temperature, options.TopK, options.TopP, options.Seed ?? 0);
        settings.Validate();
        foreach (Notice notice in folder.Notices) options.Notify(notice);
        if (settings.Temperature == 0 && (asksToSample || options.Seed is not null))
        {
            options.Notify(NoticeCode.UnusedOption,
                "decoding is greedy, so --seed, --top-k and --top-p have no effect; pass a --temperature above 0 to sample");
        }

        return settings;
    }

    private IEnumerable<Answer[]> AnswerAll(PromptTable prompts, GenerationOptions settings, PredictionOptions options)
    {
        ReasoningTags? tags = prompts.Reasoning;
        // InOrder refuses a number of workers that is out of range.
        IEnumerable<Func<(int, Answer[])>> chunks = Divide(prompts.Read(), Math.Clamp(options.Workers, 1, short.MaxValue))
            .Select(rows => (Func<(int, Answer[])>)(() => (rows.Length, AnswerChunk(rows, settings, tags, options.CancellationToken))));
        bool expectsEnd = !prompts.HoldsDocuments && settings.StopTokens.Count > 0;
        foreach (Answer[] answers in InOrder(chunks, options))
        {
            foreach (Answer answer in answers.Where(answer => expectsEnd && answer.Sequence is { HasStopped: false }))
            {
                string limit = answer.Sequence!.NewTokens == settings.Tokens
                    ? $"{Plural.Count(settings.Tokens, "token")}; --tokens allows more"
                    : "the end of the model's context";
                prompts.Note(answer.Row, NoticeCode.UnfinishedAnswers, $"the answer is cut off at {limit}");
            }

            // A prompt that is too long by itself already has a warning.
            foreach (Answer answer in answers.Where(answer => answer.Sequence?.PromptTokens <= folder.Context))
            {
                if (!answer.Sequence!.HasOutgrown(folder.Context)) continue;
                prompts.Note(answer.Row, NoticeCode.DroppedContext, ContextNotice.Describe(folder.Context));
            }

            yield return answers;
        }
    }

    private Answer[] AnswerChunk(PromptRow[] rows, GenerationOptions settings, ReasoningTags? tags, CancellationToken cancellationToken)
    {
        TextTokenizer decoder = MarkupDecoder.Create(folder.Tokenizer, tags?.Markup);
        GeneratedSequence?[] texts = Array.ConvertAll(
            rows, row => row.Tokens is { } prompt ? folder.StartAnswer(prompt, settings, decoder, ChooseStream(row)) : null);
        GenerationBatch.Complete(module, folder.Context, texts.OfType<GeneratedSequence>(), afterStep: null, cancellationToken);
        Interlocked.Add(ref generatedTokens, texts.Sum(static text => (long)(text?.NewTokens ?? 0)));
        return [.. rows.Zip(texts, Decode)];

        Answer Decode(PromptRow row, GeneratedSequence? text)
        {
            if (text is null) return new(row, Sequence: null, Reasoning: null, Text: null);
            (string reasoning, string answer) = new ReasoningReader(tags, folder.Tokenizer, row.Tokens!).Read(text.Decode(), isLast: true);
            return new(row, text, reasoning, answer);
        }
    }

    /// <summary>A row and its answer, whose parts are null if the prompt cannot be answered.</summary>
    private sealed record Answer(PromptRow Row, GeneratedSequence? Sequence, string? Reasoning, string? Text);
}
