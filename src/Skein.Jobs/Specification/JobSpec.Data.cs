using Skein.Data.Migrations;

namespace Skein.Jobs;

// The options of a job whose Workload is a data file, a folder or a pattern.
public sealed partial record JobSpec
{
    /// <summary>Column to predict.</summary>
    [JobOption(HelpGroup.Data, Effect.Rows, "--target", "COLUMN", "Column to predict; required for a table", For = StrategySet.Train)]
    public string? Target { get; init; }

    /// <summary>The task: classification, regression, anomaly, forecast, recommend, detection, segmentation or language-model.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--task", "TASK",
        "What to learn: classification, regression, anomaly, forecast, recommend, detection, segmentation or language-model "
        + "[default: inferred from the target]", For = StrategySet.Train,
        FederatedHelp = "What to learn: classification, regression, detection, segmentation or anomaly [default: from the target]")]
    public string? Task { get; init; }

    /// <summary>Separate data for the final metrics.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--test-data", "DATA", "Separate data for the final metrics [default: held-out rows]",
        For = StrategySet.Train, IsPath = true,
        FederatedHelp = "Separate data for the test metrics; required with differential privacy [default: held-out rows]")]
    public string? TestData { get; init; }

    /// <summary>Share of the data to hold out for early stopping and the final metrics.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--validation-split", "F",
        "Share of the data to hold out for early stopping and, without --test-data, for the final metrics [default: 0.2; 0.1 with "
        + "--test-data]",
        Above = 0, Below = 1, For = StrategySet.Train,
        FederatedHelp = "Share of DATA to hold out for the final metrics, or with --test-data for validation [default: 0.2; 0.1 with "
        + "--test-data]")]
    public double? ValidationSplit { get; init; }

    /// <summary>
    /// Column whose rows with one value, such as a customer, stay on one side of the split, or form a series. The model does not see it.
    /// With several, as in <c>store,item</c>, each combination of values is a group. For images it may also be a field of a shard's
    /// <c>.json</c> members, or <c>subfolder</c> for the folders inside the class folders.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--group-column", "COLUMN",
        "Keep each group, such as a customer, on one side of the split; repeatable. For images: subfolder", JoinsValues = true,
        For = StrategySet.All)]
    public string? GroupColumn { get; init; }

    /// <summary>Column of dates or numbers by which the latest rows are held out. A forecast also takes <c>year,month</c>.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--time-column", "COLUMN",
        "Hold out the latest rows by this date or number; a forecast also takes YEAR,MONTH", For = StrategySet.All)]
    public string? TimeColumn { get; init; }

    /// <summary>Number of folds, from 2 to 100, to cross-validate before training on all rows.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Training, "--folds", "K",
        "Cross-validate with K folds, by group or time where given, and then train on all rows; not with --validation-split",
        AtLeast = 2, AtMost = 100, For = StrategySet.Single | StrategySet.Grouped)]
    public int? Folds { get; init; }

    /// <summary>Whether the saved model of a table is trained on all rows, after held-out rows have given the score.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Training, "--refit", "After scoring on held-out rows, train the saved model on all rows",
        For = StrategySet.Single | StrategySet.Grouped | StrategySet.Federated)]
    public bool Refit { get; init; }

    /// <summary>Column with each row's weight in training and in the metrics: 0 or more. The model does not see it.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Training, "--weight-column", "COLUMN",
        "Weight the rows of a table by this column, in training and in the metrics. Skein does not weight classes by itself: for class "
        + "weights, add a column with the weight of each row's class. Trees with two classes also take --tree-option scale_pos_weight=W",
        For = StrategySet.Workers)]
    public string? WeightColumn { get; init; }

    /// <summary>The entry of <see cref="TrainSummary.TestMetrics"/> that early stopping, blending and the threshold optimize.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Training, "--metric", "NAME",
        "Metric of a table that early stopping, blending and the threshold optimize, such as auc, f1 or mae [default: the loss]",
        For = StrategySet.Workers)]
    public string? Metric { get; init; }

    /// <summary>Columns to leave out. An entry may list several, separated by commas.</summary>
    [JobOption(HelpGroup.Data, Effect.Rows, "--ignore", "A,B", "Columns to leave out", For = StrategySet.Train)]
    public IReadOnlyList<string>? Ignore { get; init; }

    /// <summary>Column types that replace the inferred ones, each as <c>NAME:TYPE</c>.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--column", "NAME:TYPE",
        "Set a column's type: number, boolean, category, text, datetime, sequence, vector or identifier; repeatable",
        For = StrategySet.Train)]
    public IReadOnlyList<string>? Columns { get; init; }

    /// <summary>Skip and count rows that cannot be read or have no target, instead of refusing the data.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--skip-bad-rows",
        "Skip and count rows that cannot be read or have no target, instead of refusing the data", For = StrategySet.Train,
        Locality = Locality.Files)]
    public bool SkipBadRows { get; init; }

    /// <summary>A run, model folder or checkpoint to start from. It supplies the weights, task, target, model and preprocessing.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Model, "--init-from", "MODEL", "Start from a trained model, with its task, target and preprocessing",
        IsPath = true, For = StrategySet.Workers | StrategySet.Simulation | StrategySet.Coordinator,
        FederatedHelp = "The model that --rounds 0 scores, or that a server's training starts from")]
    public string? InitFrom { get; init; }

    /// <summary>Of two classes, the one that F1, average precision and the threshold refer to.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--positive", "LABEL",
        "Positive class of a binary target, to which F1 and the threshold refer [default: 1, true or yes, or else the rarer label]",
        For = StrategySet.All, FederatedHelp = "Positive class of a binary target [default: the schema's]")]
    public string? Positive { get; init; }

    /// <summary>Probability from which the model predicts the positive class of two: above 0 and below 1.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Model, "--threshold", "P",
        "Lowest probability at which a binary classifier predicts the positive class [default: 0.5; for a rare class, the threshold with "
        + "the best F1]", Above = 0, Below = 1, For = StrategySet.All, IsAdjustable = true)]
    public float? Threshold { get; init; }

    /// <summary>Lets a regression or a forecast predict below 0, although no training target was negative.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Model, "--allow-negative",
        "Let a regression or a forecast predict below 0, although no training target was negative", For = StrategySet.All)]
    public bool AllowNegative { get; init; }

    /// <summary>The version of the rules that a resumed run began with; null for today's.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, Migrations.DataRules.Option, "N",
        "How the run has split and preprocessed its data; a new run ignores it",
        AtLeast = 1, AtMost = DataRuleSet.LatestVersion, For = StrategySet.Train, IsKeptByRun = true)]
    internal int? DataRules { get; init; }

    /// <summary>
    /// Whether each host has its own files under the data's path. The job trains on their union, in the order of the hosts' node ranks.
    /// Otherwise hosts whose data differ are refused. An elastic job refuses it, because a lost host would take its rows with it.
    /// </summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--local-data", "Each host has different files under the data's path: train on all of them",
        For = StrategySet.Workers)]
    public bool LocalData { get; init; }

    /// <summary>Longer side, in pixels, that images are resized to.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Model, "--image-size", "PIXELS",
        "Longer side that images are resized to [default: their median size, at most 96, or 64 to 224 for pretrained weights; with boxes "
        + "or masks, it follows the size of the objects]",
        For = StrategySet.Train)]
    public int? ImageSize { get; init; }

    /// <summary>Values that become black and white, such as <c>-160:240</c>, or each scan's percentiles, such as <c>1%:99%</c>.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows | Effect.Model, "--pixel-range", "LOW:HIGH",
        "Pixel values that become black and white, such as -160:240, or each scan's percentiles, such as 1%:99% [default: chosen for "
        + "scans]",
        For = StrategySet.Train)]
    public string? PixelRange { get; init; }

    /// <summary>Column of a table that has the paths of images, relative to the table. <see cref="Target"/> has their labels.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Rows, "--image-column", "COLUMN",
        "Column with the paths of the images to train on [default: the only column besides the target]", For = StrategySet.Train)]
    public string? ImageColumn { get; init; }

    /// <summary>Random changes to training images: shift, flip or none.</summary>
    [JobOption(
        HelpGroup.Data, Effect.Training, "--augment", "KIND",
        "Random changes to training images: shift, flip (shift and mirror) or none [default: shift]", Choices = ["shift", "flip", "none"],
        Noun = "augmentation", For = StrategySet.All)]
    public string? Augment { get; init; }

    /// <summary>Field separator of CSV files: one character, or <c>tab</c>.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--separator", "CHAR", "CSV field separator, or 'tab' [default: detected]",
        Locality = Locality.Files)]
    public string? Separator { get; init; }

    /// <summary>Decimal mark of numbers that are stored as text: <c>.</c> or <c>,</c>.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--decimal", "CHAR", "Decimal mark, '.' or ',' [default: detected]", Locality = Locality.Files)]
    public string? DecimalMark { get; init; }

    /// <summary>Order of day and month in dates such as 01/02/2024: <c>dmy</c> or <c>mdy</c>.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--date-order", "dmy|mdy", "Order of day and month in 01/02/2024 [default: detected]",
        Locality = Locality.Files)]
    public string? DateOrder { get; init; }

    /// <summary>Whether the first row names the columns: <c>true</c> or <c>false</c>.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--header", JobOptionAttribute.TrueOrFalse,
        "Whether row 1 names the columns [default: detected]", Locality = Locality.Files)]
    public string? Header { get; init; }

    /// <summary>Encoding of tables and texts without a byte order mark.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--encoding", "NAME",
        "Encoding of tables and texts without a byte order mark, such as windows-1250 or shift_jis [default: utf-8]",
        Locality = Locality.Files)]
    public string? TextEncoding { get; init; }

    /// <summary>Worksheet of an xlsx file.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--sheet", "NAME", "Worksheet of an xlsx file [default: the first table]",
        Locality = Locality.Files)]
    public string? Sheet { get; init; }

    /// <summary>Values that are missing in every column, separated by commas. An empty one makes words such as NA ordinary text.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--missing", "A,B",
        "Further values that count as missing, such as -999; pass \"\" to read words such as NA as ordinary text",
        Locality = Locality.Files)]
    public string? Missing { get; init; }

    /// <summary>Character around the quoted fields of CSV files, or <c>none</c> if quotes are ordinary text.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--quote", "CHAR|none", "Character around quoted CSV fields [default: detected]",
        Locality = Locality.Files)]
    public string? Quote { get; init; }

    /// <summary>Character before a quote inside a quoted field, such as a backslash.</summary>
    [JobOption(
        HelpGroup.TableFormat, Effect.Rows, "--escape", "CHAR", "Character before a quote inside a quoted CSV field [default: detected]",
        Locality = Locality.Files)]
    public string? Escape { get; init; }
}
