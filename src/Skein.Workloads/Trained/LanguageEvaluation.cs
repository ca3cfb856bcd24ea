using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained.Language;

namespace Skein.Workloads.Trained;

/// <summary>The loss of a language model on some data, over the tokens that training would learn.</summary>
/// <param name="Sequences">The number of examples, or of windows of text.</param>
/// <param name="Tokens">The number of tokens that count.</param>
/// <param name="Loss">Their mean cross-entropy in nats.</param>
internal sealed record LanguageEvaluation(int Sequences, long Tokens, double Loss)
{
    /// <summary>
    /// The total loss in bits, divided by the UTF-8 bytes that the tokens spell, which compares models with different tokenizers. Null if
    /// all tokens are special ones.
    /// </summary>
    public double? BitsPerByte { get; init; }

    /// <summary>The same for each top-level folder of the data; null unless it has from 2 to 400.</summary>
    public IReadOnlyDictionary<string, double>? BitsPerByteBySource { get; init; }

    /// <summary>Evaluates any Hugging Face folder, such as the base model of a run.</summary>
    /// <param name="model">A causal language model.</param>
    /// <param name="data">The data. No part of it is held out.</param>
    /// <param name="settings">The context length. By default, a fine-tuned model has that of its training.</param>
    /// <param name="options">Null for the defaults. Only its notices, progress and cancellation apply.</param>
    /// <param name="device">The device of the network; null for the CPU.</param>
    /// <param name="dtype">The dtype of the network; null for that of <see cref="InferenceDtype"/>.</param>
    /// <exception cref="ArgumentException">The model is an encoder, or the context length is out of range.</exception>
    /// <exception cref="InvalidDataException">The data or the model's weights are bad.</exception>
    public static LanguageEvaluation OfPretrained(
        PretrainedModel model, LanguageData data, FineTuningOptions? settings = null, PredictionOptions? options = null,
        Device? device = null, WeightDtype? dtype = null)
    {
        (settings, options) = (settings ?? new(), options ?? new());
        if (settings.Context is null && File.Exists(Path.Combine(model.Folder, ModelFolder.DescriptionFile))
            && ModelDescription.Read(model.Folder).Input?.Shape is [> 1 and var context])
        {
            settings = settings with { Context = (int)Math.Min(context, model.Context) };
        }

        PreparedSequences prepared = Prepare(model, data, settings, options);
        device ??= CPU;
        using nn.Module<Tensor, Tensor> module = model.LoadLanguageModel(dtype ?? InferenceDtype.Choose(model.Folder, model, device));
        return Of(model.Tokenizer, module.MoveTo(device), prepared.Test, options);
    }

    /// <summary>Evaluates a built-in model on a text, which is cut into windows as in training.</summary>
    internal static LanguageEvaluation OfBuiltIn(
        string path, string data, PredictionOptions options, Device device, WeightDtype? dtype = null)
    {
        var model = LanguageModelFolder.Open(path);
        LanguageOptions language = LanguageModel.OptionsOf(ModelFolder.Describe(path)) with { TextFile = data };
        var job = new TaskOptions { Data = data, SkipBadRows = options.Table.SkipBadRows, Encoding = options.Table.Encoding };
        var text = new TextWindows(language, job, new());
        CorpusSplit windows = options.Group.Together(() => text.CutWhole(options.Notify));
        using nn.Module<Tensor, Tensor> module = model.Load(device, dtype);
        return Of(model.Tokenizer, module, windows, options);
    }

    private static PreparedSequences Prepare(
        PretrainedModel model, LanguageData data, FineTuningOptions settings, PredictionOptions options)
    {
        // Hosts may have different data, and must fail alike.
        PreparedSequences prepared = options.Group.Together(() => PreparedSequences.Whole(model, data, settings));
        foreach (Notice notice in prepared.Report.Notices) options.Notify(notice);
        return prepared;
    }

    private static LanguageEvaluation Of(
        TextTokenizer tokenizer, nn.Module<Tensor, Tensor> module, CorpusSplit scored, PredictionOptions options)
    {
        var dataset = new SequenceDataset(scored, fixedLength: null);
        ReadingGroup group = options.Group;
        string content = $"{dataset.Count:N0} sequences with checksum {dataset.Checksum:x8}";
        if (!group.HasLocalData) group.CheckSame("the data", content);
        // Ranks with the same sequences divide them, so copies count once.
        string[] all = group.AllGather(content);
        (int first, int stride) = (all.AsSpan(0, group.Rank).Count(content), all.AsSpan().Count(content));
        int sequences = 0;
        var scorer = new SourceScorer(module, dataset, tokenizer);
        group.Together(() =>
        {
            for (long sequence = first; sequence < dataset.Count; sequence += stride)
            {
                options.CancellationToken.ThrowIfCancellationRequested();
                scorer.Add(sequence);
                sequences++;
                options.Progress?.Invoke(sequences);
            }
        });

        sequences = group.Concat(sequences).Sum();
        SourceLoss[] sources = scorer.Gather(group);
        var whole = SourceLoss.Sum(name: null, sources);
        Dictionary<string, double> bySource = sources.Where(static source => source is { Name: not null, Size.Bytes: > 0 })
            .ToDictionary(static source => source.Name!, static source => source.ToBitsPerByte()!.Value);
        return new(sequences, whole.Size.Tokens, whole.Nats / whole.Size.Tokens)
        {
            BitsPerByte = whole.ToBitsPerByte(),
            BitsPerByteBySource = bySource.Count == 0 ? null : bySource,
        };
    }
}
