using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Schemas;
using Skein.Data.Tables;
using Skein.Training;

namespace Skein.Workloads.Tasks;

/// <summary>How a federation trains one task on the data of a schema.</summary>
/// <param name="Model">The model's name, or the folder of a pretrained model.</param>
/// <param name="Loss">Maps outputs and labels to the mean loss over the batch.</param>
/// <param name="Read">Reads and checks one party's data.</param>
/// <param name="Describe">Returns the content of <c>model.json</c>. Its argument is null without <see cref="PoolsStatistics"/>.</param>
internal sealed record FederatedRecipe(
    string Model, Func<Tensor, Tensor, Tensor> Loss, Func<PartyFile, PartySamples> Read,
    Func<TablePreprocessor?, ModelDescription> Describe)
{
    /// <summary>Whether the preprocessing of the schema's columns is first fitted on statistics that are pooled over the parties.</summary>
    public bool PoolsStatistics { get; init; }

    /// <summary>Whether the model is linear in its features, so that logarithmic scales would bend a regression.</summary>
    public bool IsLinear { get; init; }

    /// <summary>Returns the loss that replaces <see cref="Loss"/> once the scale of a regression's target is known.</summary>
    public Func<Target, Func<Tensor, Tensor, Tensor>>? LossFor { get; init; }

    /// <summary>The defaults of local training. The learning rate is that of Adam, AdamW and Muon.</summary>
    public required Hyperparameters Defaults { get; init; }

    /// <summary>Replaces <see cref="Defaults"/> under differential privacy, where every step costs; null if they are the same.</summary>
    public Hyperparameters? PrivateDefaults { get; init; }

    /// <summary>The linear model that suits much noise; null if the recipe follows neither the clients' sizes nor the noise.</summary>
    public string? SmallModel { get; init; }

    /// <summary>Returns the model that <c>skein train</c> would give the features of the <see cref="SmallModel"/>.</summary>
    public Func<ModelDescription, ModelDescription>? DescribeAlone { get; init; }

    /// <summary>The default of <c>--trees</c>, if the sites must be told; otherwise null.</summary>
    public int? DefaultTrees { get; init; }

    /// <summary>What a new federation adds to the user's <c>--tree-option</c>.</summary>
    public IReadOnlyList<string> DefaultTreeOptions { get; init; } = [];

    /// <summary>Returns the defaults of <c>skein train</c> for so many rows, with or without LoRA, for a site's own network.</summary>
    public Func<ModelDescription, int, bool, Hyperparameters>? DefaultsAlone { get; init; }

    /// <summary>The default learning rate of plain SGD.</summary>
    public double SgdRate { get; init; } = 0.05;

    /// <summary>The default weight decay of AdamW and Muon without differential privacy; null for that of the optimizer.</summary>
    public double? AdamWDecay { get; init; }

    /// <summary>The default norm to which gradients are clipped without differential privacy; null for none.</summary>
    public double? MaxGradientNorm { get; init; }

    /// <summary>Whether the validation loss is too poor a guide to choose a round.</summary>
    public bool KeepsLastRound { get; init; }

    /// <summary>The default algorithm without differential privacy; null for the usual one.</summary>
    public string? Strategy { get; init; }

    /// <summary>The default learning rate of Adam with LoRA adapters, if it differs.</summary>
    public double? LoraRate { get; init; }

    public Func<LoraOptions, LoraOptions> ConfigureLora { get; init; } = static lora => lora;

    /// <summary>Replaces <see cref="LearningTask.CreateModel"/>.</summary>
    public Func<ModelDescription, nn.Module<Tensor, Tensor>>? CreateModel { get; init; }

    /// <summary>Whether the model is a pretrained architecture whose weights this party has not loaded.</summary>
    public bool LacksWeights { get; init; }

    /// <summary>Whether the model keeps pretrained statistics that no round sends, so that every site needs those weights.</summary>
    public bool HasFrozenStatistics { get; init; }

    /// <summary>The checksum of a pretrained model's tokenizer, which all parties must share.</summary>
    public string? Tokenizer { get; init; }

    /// <summary>Replaces local training and averaging; null for a network.</summary>
    public IFederatedLearner? Learner { get; init; }

    /// <summary>What follows the last round; null for nothing.</summary>
    public FederatedCalibration? Calibration { get; init; }

    /// <summary>How the parties pool their score; null for a classifier or a regression model.</summary>
    public FederatedScore? Score { get; init; }

    /// <summary>Lists the images of a path whose labels are in other files; null for tables and class folders.</summary>
    public Func<string, ImageTask, List<Notice>, PartyListing>? ListImages { get; init; }
}

/// <summary>One party's images, by the splits that their files name.</summary>
/// <param name="Sides">The images.</param>
/// <param name="Read">Replaces <see cref="FederatedRecipe.Read"/> for some of them.</param>
internal sealed record PartyListing(SplitSides<ImageEntry> Sides, Func<PartyFile, PartySamples> Read)
{
    /// <summary>Returns the name of the groups of its encoded rows, such as <c>volume</c>; null if each row stands alone.</summary>
    public required Func<string?> FindUnit { get; init; }

    /// <summary>Lists a task's labeled images, whose groups have the name <paramref name="groups"/>, or null.</summary>
    /// <exception cref="InvalidDataException">No training image has such a group.</exception>
    public static PartyListing Create<T>(
        string path, SplitSides<T> sides, Func<T, ImageEntry> entryOf, string? groups, Func<T[], string?, PartyFile, PartySamples> read)
    {
        if (groups is not null && sides.Training.All(image => entryOf(image).Group == CellKeys.Missing))
        {
            throw new InvalidDataException(
                $"--group-column {groups} gives no image of {path} a group: give each group a folder, and pass {ImageGroups.Subfolder}");
        }

        Dictionary<ImageEntry, T> labeled = sides.Join().ToDictionary(entryOf);
        var entries = new SplitSides<ImageEntry>(
            [.. sides.Training.Select(entryOf)], [.. sides.Validation.Select(entryOf)], [.. sides.Test.Select(entryOf)]);
        return new(entries, file => read(Array.ConvertAll(file.Images!, image => labeled[image]), groups, file))
        {
            FindUnit = () => groups,
        };
    }
}

/// <summary><see cref="LearningTask.Calibrate"/> in two halves, between which a federation carries the parties' statistics.</summary>
/// <param name="Names">The names of all possible counts, in their order in a summed vector.</param>
/// <param name="Count">Returns sums by name over one party's held-out rows, given their groups or null.</param>
/// <param name="Apply">
/// Merges such sums, and returns the description to save. It takes the fewest groups behind a shared value, or null for a device's own.
/// </param>
internal sealed record FederatedCalibration(
    IReadOnlyList<string> Names,
    Func<nn.Module<Tensor, Tensor>, InMemoryDataset, int[]?, IReadOnlyDictionary<string, double>> Count,
    Func<ModelDescription, IEnumerable<IReadOnlyDictionary<string, double>>, int?, ModelDescription> Apply);

/// <summary>One party's labeled data.</summary>
/// <param name="Path">A file, a folder or a pattern.</param>
/// <param name="Options">How to read tables, and whether to skip bad rows or images.</param>
/// <param name="SourceColumn">The column that names each row's client in a simulation; null for none.</param>
/// <param name="Notice">Takes notes for the user, such as the number of skipped rows.</param>
internal sealed record PartyFile(string Path, TableOptions Options, string? SourceColumn, Action<Notice> Notice)
{
    /// <summary>Names the group and ignored columns, which are withheld from the inputs; null for none.</summary>
    public ColumnRoles? Roles { get; init; }

    /// <summary>The images to read of the path; null for those that <c>skein evaluate</c> would score, and for a table.</summary>
    public ImageEntry[]? Images { get; init; }

    /// <summary>The files of a table, if they are already chosen; otherwise null.</summary>
    public DataFile[]? Files { get; init; }

    /// <summary>Further files, whose rows follow those of <see cref="Files"/> and are the validation rows.</summary>
    public DataFile[] ValidationFiles { get; init; } = [];

    /// <summary>Whether 16-bit training images are scaled by the range that they use.</summary>
    public bool FitsWhiteLevel { get; init; }

    /// <summary>The party's training samples, if this is its test data; otherwise null.</summary>
    public PartySamples? Training { get; init; }

    /// <exception cref="InvalidDataException">A column is to divide images, which suit <paramref name="partition"/>.</exception>
    public void RefuseSourceColumn(string partition)
    {
        if (SourceColumn is null) return;
        throw new InvalidDataException($"images have no columns to split by: use --partition iid or {partition}");
    }

    /// <summary>Reads a table. Test data may lack the group columns or the source column, and then has no groups or sources.</summary>
    public SchemaRows ReadTable(DataSchema schema)
    {
        TableOptions options = schema.Follow(Options);
        Table table = Files is null ? Table.Open(Path, options) : Table.FromFiles(Path, [.. Files, .. ValidationFiles], options);
        Table? validation = ValidationFiles is [] ? null : Table.FromFiles(SplitFiles.NameOf(ValidationFiles), ValidationFiles, options);
        bool lacksGroups = Training is not null && table.ColumnsIn(Roles?.Group).Any(name => table.FindColumn(name) is null);
        ColumnRoles? roles = lacksGroups ? Roles! with { Group = null } : Roles;
        string? source = Training is null || SourceColumn is null ? SourceColumn : table.FindColumn(SourceColumn);
        return SchemaRows.Read(schema, table, source, Notice, roles, validation, requiresSources: Training is null);
    }
}

/// <summary>One party's samples, checked against a schema but not yet preprocessed.</summary>
/// <param name="Targets">Each sample's class index or number.</param>
/// <param name="Encode">Preprocesses some of the samples as a model's description says.</param>
/// <param name="Rows">The cells, if the samples are the rows of a table.</param>
internal sealed record PartySamples(double[] Targets, Func<ModelDescription, int[], InMemoryDataset> Encode, SchemaRows? Rows = null)
{
    /// <summary>The hashes, sketches and groups of the samples, if they are images.</summary>
    public ScannedImage[]? Images { get; init; }

    /// <summary>Replaces the <see cref="ImageEntry.Origin"/> of the <see cref="Images"/>; null to keep those.</summary>
    public ulong[]? Origins { get; init; }

    /// <summary>A hash of each sample's content, by which duplicates are found without <see cref="Rows"/>.</summary>
    public long[]? Hashes => Images is null ? null : Array.ConvertAll(Images, static image => image.Hash);

    /// <summary>Whether a group column declares the groups of <see cref="Images"/>. Without one, they are only subfolders.</summary>
    public bool HasImageGroups => GroupColumn is not null;

    /// <summary>The name of those groups, which the files may declare without an option; or null.</summary>
    public string? GroupColumn { get; init; }

    /// <summary>The number of rows that <see cref="Encode"/> makes of each sample, such as a volume's slices; null for one each.</summary>
    public int[]? Sizes { get; init; }

    public bool HasGroups => HasImageGroups || Rows?.Groups is not null;

    /// <inheritdoc cref="ImageShape.WhiteLevel"/>
    public int WhiteLevel { get; init; }

    public int[] All => [.. Enumerable.Range(0, Targets.Length)];

    /// <summary>Returns the agreed description with this party's white level, so that its saved model reads its images alike.</summary>
    public ModelDescription Adapt(ModelDescription agreed)
    {
        if (WhiteLevel == 0) return agreed;
        var shared = ImagePreprocessing.FromJson(agreed.Preprocessing);
        ImagePreprocessing own = shared with { Shape = shared.Shape with { WhiteLevel = WhiteLevel } };
        return agreed with { Preprocessing = own.ToJson() };
    }
}
