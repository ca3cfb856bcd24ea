using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>Settings for fine-tuning a pretrained transformer. Immutable.</summary>
public sealed record FineTuningOptions
{
    internal const int DefaultContext = 512;

    /// <summary>
    /// The most tokens that the model reads at once, from 2 to its own context length. Longer examples are truncated and counted; plain
    /// text is cut into windows. Null: 512, or the model's context length if that is less.
    /// </summary>
    public int? Context { get; init; }

    /// <summary>Whether the default learning rate is to suit LoRA adapters. It does not add them.</summary>
    public bool ForLora { get; init; }

    /// <summary>Whether to pad every batch to the same length, as pipelines need. By default each has its longest sample's.</summary>
    public bool HasFixedLength { get; init; }

    /// <summary>Whether models leave their weights in the files, so that ZeRO stage 3 reads only each rank's shard.</summary>
    public bool DefersWeights { get; init; }

    /// <summary>The dtype of the weights in memory. A classifier takes <see cref="WeightDtype.AsStored"/> for float32.</summary>
    public WeightDtype WeightDtype { get; init; }

    /// <summary>The rules that the run began with, which decide the rows that its checkpoints have.</summary>
    internal DataRuleSet Rules { get => field ?? ProgramRules.Find(); init; }

    /// <summary>The values that the run stores; null outside a job.</summary>
    internal Tasks.ResolvedGroup? Resolved { get; init; }

    /// <summary>The default of <see cref="Context"/> that the run began with.</summary>
    internal int UsualContext { get; init; } = DefaultContext;

    /// <inheritdoc cref="Tasks.TaskOptions.ChecksExamples"/>
    internal bool ChecksExamples { get; init; } = true;

    /// <summary>Whether that default grows to a job's longest example, within the model's own context.</summary>
    internal bool GrowsContext { get; init; }

    /// <inheritdoc cref="SplitRequest.Decisions"/>
    internal RunDecisions? Decisions { get; init; }

    /// <summary>The ranks that tokenize the data together.</summary>
    internal CorpusOptions Corpus { get; init; } = new();
}

/// <summary>The data on which a language model is fine-tuned. Immutable.</summary>
/// <param name="Path">
/// A file, folder, pattern or URL: UTF-8 texts of any size, or a table in any format with the column <c>messages</c>, the columns
/// <c>prompt</c> and <c>completion</c>, Alpaca's columns, or the column <c>text</c>.
/// </param>
public sealed record LanguageData(string Path)
{
    /// <summary>Separate data of the same kind for the final loss. Null holds out part of <see cref="Path"/>.</summary>
    public string? TestData { get; init; }

    /// <summary>The share to hold out without test data, above 0 and below 1: random rows, or the end of a text. Default 0.1.</summary>
    public double? ValidationSplit { get; init; }

    /// <summary>Selects the held-out rows.</summary>
    public long Seed { get; init; }

    /// <summary>The column of a table whose examples with one value stay on one side of the split. Default null: none.</summary>
    public string? GroupColumn { get; init; }

    /// <summary>A Jinja file that replaces the model's chat template, in the saved model too. Null keeps the model's.</summary>
    public string? ChatTemplateFile { get; init; }

    /// <summary>Whether a sample is a row of several whole examples, which do not attend to each other. Default false.</summary>
    public bool IsPacked { get; init; }

    /// <summary>Settings for reading tables.</summary>
    public TableOptions Table { get; init; } = new();

    /// <summary>Whether a table's documents become one text in full windows, with an end token after each, as for pretraining.</summary>
    internal bool JoinsDocuments { get; init; }

    /// <summary>The command-line options that the user has given.</summary>
    internal IReadOnlyList<string> Given { get; init; } = [];

    /// <summary>The earlier run that training continues, whose chat template and end tokens carry over; null for none.</summary>
    internal Tasks.InitialModel? Initial { get; init; }
}
