using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Turns the rows of a table into the input of a network. Training, prediction, exported models and federated clients all use this one
/// definition. A row becomes <see cref="Width"/> float32 features: first those of numbers, booleans, dates and vectors, then the ids of
/// categories, then the token ids of text and sequences. Immutable and thread-safe.
/// </summary>
/// <remarks>
/// In <c>model.json</c>, a text column's <c>length</c> covers 99% of the training rows. <c>quantiles</c> holds 16 values or category ids of
/// each column, from which explanations build their reference rows. A column with <c>is_unused</c> has placeholders instead of values,
/// because no tree splits on it. If the form of the numbers is <c>both</c>, a row has each number both scaled and raw.
/// </remarks>
public sealed class TablePreprocessor
{
    /// <summary>The <c>kind</c> of this preprocessing in <c>model.json</c>.</summary>
    public const string Kind = "table";

    /// <summary>The largest <see cref="Width"/>.</summary>
    internal const int LargestWidth = 1 << 18;

    private static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        AllowOutOfOrderMetadataProperties = true,
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
    };

    private readonly Dictionary<ColumnEncoder, int> offsets = [], rawOffsets = [];

    /// <summary>Combines the encoders of the input columns with the target.</summary>
    /// <exception cref="ArgumentException">There is no encoder, one is invalid, or a row would have more than 262,144 features.</exception>
    internal TablePreprocessor(IReadOnlyList<ColumnEncoder> columns, Target target) : this(columns, target, NumberFeatures.Scaled) { }

    internal TablePreprocessor(IReadOnlyList<ColumnEncoder> columns, Target target, NumberFeatures numbers)
    {
        ArgumentNullException.ThrowIfNull(columns);
        ArgumentNullException.ThrowIfNull(target);
        if (columns.Count == 0 || columns.Contains(null)) throw new ArgumentException("preprocessing needs at least one column");
        target.Validate();
        int width = 0;
        Columns = [.. columns];
        Target = target;
        Numbers = numbers;
        foreach (ColumnEncoder column in columns.OrderBy(static column => column is TokenEncoder ? 2 : column is CategoryEncoder ? 1 : 0))
        {
            if (!column.IsValid() || column.Width == 0) throw new ArgumentException($"the encoder of column '{column.Name}' is invalid");
            if (numbers != NumberFeatures.Raw || RawFeatures.WidthOf(column) == 0) offsets.Add(column, Reserve(column.Width));
        }

        foreach (ColumnEncoder column in columns.Where(column => numbers != NumberFeatures.Scaled && RawFeatures.WidthOf(column) > 0))
        {
            rawOffsets.Add(column, Reserve(RawFeatures.WidthOf(column)));
        }

        Inputs = [.. columns.Select(static column => column.ToSpec())];
        Width = width;

        int Reserve(int features) => (width += features) <= LargestWidth
            ? width - features
            : throw new ArgumentException($"a row has more than the limit of {LargestWidth} features");
    }

    /// <summary>The encoders of the input columns.</summary>
    internal IReadOnlyList<ColumnEncoder> Columns { get; }

    /// <summary>The column to predict.</summary>
    public Target Target { get; }

    /// <summary>The number of features per row.</summary>
    public int Width { get; }

    /// <summary>The request for <see cref="Table.Read"/> that gives the columns for <see cref="Encode"/>.</summary>
    public IReadOnlyList<ColumnSpec> Inputs { get; }

    /// <summary>How the training data was read; null if that is unknown. Other tables are read through <see cref="Table.As"/>.</summary>
    internal TableReading? Reading { get; init => field = value is null ? null : Adopt(value); }

    internal NumberFeatures Numbers { get; }

    internal bool HasNgrams => Columns.Any(static column => column is NgramEncoder);

    /// <summary>
    /// Evenly spaced quantiles of each column's training values or category ids, with null for a missing value. They give the
    /// <see cref="ReferenceRows"/>, and do not change the features. Null if they are unknown.
    /// </summary>
    internal Dictionary<string, double?[]>? Quantiles { get; init; }

    /// <summary>Reads the <c>preprocessing</c> object of a <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">The object is damaged.</exception>
    public static TablePreprocessor FromJson(JsonObject json)
    {
        try
        {
            Stored stored = json.Deserialize<Stored>(Json) ?? throw new JsonException("it is missing");
            return new TablePreprocessor(stored.Columns, stored.Target, stored.Numbers)
            {
                Reading = TableReading.FromJson(stored.Reading),
                Quantiles = stored.Quantiles,
            };
        }
        catch (Exception error) when (error is JsonException or ArgumentException or NotSupportedException)
        {
            throw new InvalidDataException($"the model's preprocessing is damaged: {error.Message}", error);
        }
    }

    /// <summary>Returns the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    public JsonObject ToJson() => JsonSerializer.SerializeToNode(
        new Stored(Kind, Target, Columns) { Numbers = Numbers, Reading = Reading?.ToJson(), Quantiles = Quantiles }, Json)!.AsObject();

    /// <summary>Returns the index of a column's first feature within a row.</summary>
    internal int OffsetOf(ColumnEncoder column) => offsets.TryGetValue(column, out int offset) ? offset : rawOffsets[column];

    /// <summary>Returns the features of a batch, row after row.</summary>
    /// <param name="columns">The columns of <see cref="Inputs"/>, in that order. Further columns are ignored.</param>
    /// <exception cref="InvalidDataException">A vector has the wrong length.</exception>
    public float[] Encode(IReadOnlyList<Column> columns)
    {
        ArgumentNullException.ThrowIfNull(columns);
        var features = new float[checked(columns[0].Length * Width)];
        if (features.Length == 0) return features;
        for (int i = 0; i < Columns.Count; i++)
        {
            if (offsets.TryGetValue(Columns[i], out int offset)) Columns[i].Encode(columns[i], features.AsSpan(offset), Width);
            if (rawOffsets.TryGetValue(Columns[i], out offset)) RawFeatures.Encode(Columns[i], columns[i], features.AsSpan(offset), Width);
        }

        return features;
    }

    /// <summary>Reads a table with its target column, and encodes it batch by batch.</summary>
    /// <param name="table">Has the input columns and the target, in any order.</param>
    /// <exception cref="InvalidDataException">
    /// A column is absent, a cell cannot be read, or a row has no target and <see cref="TableOptions.SkipBadRows"/> is off.
    /// </exception>
    internal IEnumerable<EncodedRows> Read(Table table)
    {
        ArgumentNullException.ThrowIfNull(table);
        return ReadLabeled(table.As(Reading)).Select(EncodeLabeled);
    }

    /// <summary>Reads the inputs and the target of a table that is already opened like the training data.</summary>
    internal IEnumerable<LabeledRows> ReadLabeled(Table table) => ReadPlaced(table).SelectMany(batch => batch.Rows.Chunks(Width));

    /// <summary>Like <see cref="ReadLabeled"/>, but returns whole batches, and where their rows are stored.</summary>
    internal IEnumerable<(LabeledRows Rows, RowPlaces Places)> ReadPlaced(Table table)
    {
        var targets = new TargetReader(Target);
        return table.Read([.. Inputs, .. RowWeights.SpecIn(table, Target.WeightColumn), targets.Spec])
            .Select(batch => LabeledRows.WithPlaces(batch, targets, table.Options))
            .Select(batch => (ApplyPadding(batch.Rows, table.Options), batch.Places));
    }

    /// <summary>Applies <see cref="TableOptions.KeepsPadding"/>: a stored run resumes only if its rows get the same features.</summary>
    internal LabeledRows ApplyPadding(LabeledRows rows, TableOptions options)
    {
        if (!options.KeepsPadding) return rows;
        Column[] columns = [.. rows.Columns];
        for (int at = 0; at < Columns.Count; at++)
        {
            if (Columns[at] is CategoryEncoder category) columns[at] = category.HideOtherPadding(columns[at]);
        }

        return rows with { Columns = columns };
    }

    /// <summary>Encodes rows, and their weights as multiples of a unit; without weights if that is null.</summary>
    internal EncodedRows EncodeWeighted(LabeledRows rows, double? unitWeight) => EncodeLabeled(rows) with
    {
        Weights = unitWeight is { } unit ? Array.ConvertAll(rows.Weights.ToArray(), weight => (float)(weight / unit)) : null,
    };

    /// <summary>Encodes the rows of a batch whose roles lie in a range, in chunks, each row with whether it is a validation row.</summary>
    internal IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> EncodeChosen(
        LabeledRows batch, RowRole[] roles, (RowRole Min, RowRole Max) chosen, double? unitWeight)
    {
        int start = 0;
        foreach (LabeledRows chunk in batch.Chunks(Width))
        {
            RowRole[] ofChunk = roles[start..(start + chunk.Targets.Length)];
            start += ofChunk.Length;
            int[] kept = RowKeys.FindRows(ofChunk, chosen.Min, chosen.Max);
            if (kept is []) continue;
            bool[] isHeldOut = Array.ConvertAll(kept, row => ofChunk[row] == RowRole.Validation);
            yield return (EncodeWeighted(chunk.Take(kept), unitWeight), isHeldOut);
        }
    }

    internal EncodedRows EncodeLabeled(LabeledRows rows) => new(Encode(rows.Columns), rows.Targets);

    /// <summary>Returns the same columns with their numbers in other forms. Raw numbers come with an unscaled target.</summary>
    internal TablePreprocessor With(NumberFeatures numbers) => numbers == Numbers
        ? this
        : new(Columns, numbers == NumberFeatures.Raw ? Target.Unscaled() : Target, numbers) { Reading = Reading, Quantiles = Quantiles };

    /// <summary>Returns whether each feature depends on values that <see cref="UnusedValues"/> has removed.</summary>
    internal bool[] MarkPlaceholders()
    {
        var marks = new bool[Width];
        foreach (ColumnEncoder column in Columns.Where(static column => column.IsUnused))
        {
            if (offsets.TryGetValue(column, out int offset)) marks.AsSpan(offset, column.Width).Fill(true);
            if (column is NumberEncoder { Offset: 0 } or VectorEncoder) continue;
            // Of a date's raw features, only the first counts from a training value.
            if (rawOffsets.TryGetValue(column, out offset)) marks[offset] = true;
        }

        return marks;
    }

    /// <summary>Returns whether a column is a detector's machine or clock, which is not scored itself.</summary>
    internal bool IsContext(ColumnEncoder column) => Reading?.IsContext(column.Name) == true;

    /// <summary>Returns the indices of a column's encoder's features; none if its raw features replace them.</summary>
    internal IEnumerable<int> ScaledFeaturesOf(ColumnEncoder column) =>
        offsets.TryGetValue(column, out int offset) ? Enumerable.Range(offset, column.Width) : [];

    /// <summary>Returns the indices of a column's <see cref="RawFeatures"/>, if it has any.</summary>
    internal IEnumerable<int> RawFeaturesOf(ColumnEncoder column) =>
        rawOffsets.TryGetValue(column, out int offset) ? Enumerable.Range(offset, RawFeatures.WidthOf(column)) : [];

    /// <summary>Returns the indices of all features of a column.</summary>
    internal IEnumerable<int> FeaturesOf(ColumnEncoder column) => ScaledFeaturesOf(column).Concat(RawFeaturesOf(column));

    /// <summary>Returns the options with which this model reads a file. A federation's model has no <see cref="Reading"/>.</summary>
    internal TableOptions Follow(TableOptions options) =>
        options with { Trained = Reading, KnownWords = Reading is null ? TableReading.OfWords(ListValues()) : null };

    private TableReading Adopt(TableReading reading)
    {
        reading = reading.Of(Columns.Select(static column => column.Name), Target.Name);
        foreach ((string column, IReadOnlyList<string> values) in ListValues()) reading = reading.Knowing(column, values);
        return reading;
    }

    private IEnumerable<(string Column, IReadOnlyList<string> Values)> ListValues() =>
        Columns.OfType<CategoryEncoder>().Select(static column => (column.Name, column.Values)).Append((Target.Name, Target.Labels));

    private sealed record Stored(string Kind, Target Target, IReadOnlyList<ColumnEncoder> Columns)
    {
        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
        public NumberFeatures Numbers { get; init; }

        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
        public JsonNode? Reading { get; init; }

        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
        public Dictionary<string, double?[]>? Quantiles { get; init; }
    }
}

/// <summary>Consecutive preprocessed rows.</summary>
/// <param name="Features"><see cref="TablePreprocessor.Width"/> values for each row.</param>
/// <param name="Targets">For each row, the index of its class (-1 for a label that the model lacks), or its unscaled number.</param>
internal sealed record EncodedRows(float[] Features, double[] Targets)
{
    /// <summary>The rows' weights; null if they are equal.</summary>
    internal float[]? Weights { get; init; }
}
