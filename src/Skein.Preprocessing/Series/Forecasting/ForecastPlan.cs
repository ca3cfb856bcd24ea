using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;
using Skein.Preprocessing.Inputs;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>When a forecast can read a column.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<ColumnUse>))]
internal enum ColumnUse
{
    /// <summary>Only up to the forecast's origin.</summary>
    [JsonStringEnumMemberName("past")] Past,

    /// <summary>Also at the time that is forecast, if the history has it there. Backtests never do.</summary>
    [JsonStringEnumMemberName("optional")] Optional,

    /// <summary>Also at the time that is forecast, in backtests too.</summary>
    [JsonStringEnumMemberName("known")] Known,
}

/// <summary>A column that a forecast reads beside its target.</summary>
/// <param name="Name">The column.</param>
/// <param name="Use">When it can be read.</param>
/// <param name="Categories">The values with the ids 1, 2 and so on, among which an empty cell may be; null for numbers.</param>
internal sealed record ForecastColumn(string Name, ColumnUse Use, IReadOnlyList<string>? Categories)
{
    /// <summary>Whether the column stays in the model only if it helps, because the user has not asked for it.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool IsProvisional { get; init; }

    public TypedCells ToTypedCells() => new(Categories ?? [], holdsNumbers: Categories is null);

    /// <summary>Returns the id of each cell; NaN for a value that the model does not know.</summary>
    public double[] IdsOf(IEnumerable<string?> cells)
    {
        Dictionary<string, int> ids = CategorySpellings.IdsOf(Categories!);
        return [.. cells.Select(cell => CategorySpellings.Find(ids, cell) is > 0 and var id ? id : double.NaN)];
    }
}

/// <summary>
/// How series become features, stored as <c>preprocessing.series</c> in <c>model.json</c>. The trees predict the error
/// of the smoothing, in units of its <see cref="SmoothedSeries.Scales"/>. Immutable.
/// </summary>
/// <param name="Target">The column to forecast.</param>
/// <param name="Group">The column that names a row's series; null if there is one series.</param>
/// <param name="Time">The time column.</param>
/// <param name="Frequency">The distance between rows.</param>
/// <param name="Horizon">The number of steps to forecast.</param>
/// <param name="Columns">The further columns.</param>
internal sealed record ForecastPlan(
    string Target, string? Group, TimeColumn Time, Frequency Frequency, int Horizon, IReadOnlyList<ForecastColumn> Columns)
{
    /// <summary>The <c>kind</c> of the preprocessing.</summary>
    public const string Kind = "forecast";

    public const int LongestHorizon = 10_000;

    /// <summary>The <see cref="Target"/> of a forecast that counts all rows, and so reads no target column.</summary>
    public const string RowCount = "(rows)";

    private const int LongestSeason = 20_000;
    private const string FirstField = "series", SecondField = "series_v2", ThirdField = "series_v3", FourthField = "series_v4";
    private const string FifthField = "series_v5";

    /// <summary>The forecast that the trees correct.</summary>
    public required Smoothing Smoothing { get; init; }

    /// <summary>The seasons, in steps, whose earlier values are features.</summary>
    public required IReadOnlyList<int> Cycles { get; init; }

    public required IReadOnlyList<CalendarField> Calendar { get; init; }

    /// <summary>The fewest steps of history that the trees were trained on. They do not correct forecasts from fewer.</summary>
    public int WarmUp { get; init; }

    /// <summary>Whether no training target was negative, and so no forecast is, unless its own history has been.</summary>
    public bool IsNeverNegative { get; init; }

    /// <summary>The season of the <see cref="ClassicalForecast"/>. Null for a plan without it, which also keeps outliers.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public int? ClassicalSeason { get; init; }

    /// <summary>The terms of the <see cref="ColumnEffects"/>; null for none.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyList<EffectTerm>? Effects { get; init; }

    /// <summary>The period of <c>--frequency</c>; null if each row is a step.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? SummedBy { get; init; }

    /// <summary>The value of <c>--per-period</c>; null means a sum.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? PerPeriod { get; init; }

    /// <inheritdoc cref="PeriodSums.SkipsIncomplete"/>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool SkipsIncompletePeriod { get; init; }

    /// <summary>Whether <see cref="CoverageTracking"/> adapts the intervals to each series.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool TracksCoverage { get; init; }

    /// <summary>Whether the jackknife of a backtest's metrics may use blocks that are shorter than a horizon.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool AllowsShortBlocks { get; init; }

    /// <summary>Whether a series gets no forecast for its own <see cref="ClosedTimes"/>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool SkipsClosedTimes { get; init; }

    /// <summary>Whether forecasts follow <see cref="LevelShifts"/>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool FollowsLevelShifts { get; init; }

    /// <summary>The season of the baseline; null for that of the <see cref="Smoothing"/>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public int? BaselineSeason { get; init; }

    /// <summary>The names of the columns that did not help, but that another run on such data may read; null for none.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyList<string>? OmittedColumns { get; init; }

    internal PeriodSums? Sums => SummedBy is null ? null : new(SummedBy, PerPeriod) { SkipsIncomplete = SkipsIncompletePeriod };

    /// <summary>The <see cref="Target"/>, or null if it is no column.</summary>
    internal string? TargetColumn => PerPeriod == PeriodSums.Count && Target == RowCount ? null : Target;

    /// <summary>The columns in <see cref="Group"/>, if it lists several.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyList<string>? GroupColumns { get; init; }

    /// <summary>
    /// The plan's field in the preprocessing. A reader skips unknown members, so a plan with members that change the forecasts has a
    /// name of its own.
    /// </summary>
    [JsonIgnore]
    public string Field => this switch
    {
        { SkipsIncompletePeriod: true } => FifthField,
        { SkipsClosedTimes: true } or { FollowsLevelShifts: true } => FourthField,
        { PerPeriod: not (null or "sum") } or { TracksCoverage: true } => ThirdField,
        { ClassicalSeason: null, SummedBy: null } => FirstField,
        _ => SecondField,
    };

    /// <summary>Returns the columns that name a row's series.</summary>
    public IReadOnlyList<string> Groups() => GroupColumns ?? (Group is null ? [] : [Group]);

    /// <summary>Returns the <see cref="ForecastCase.Ahead"/> of a backtest: a bit for each column that is known in advance.</summary>
    public ulong MaskKnownColumns() =>
        Columns.Select(static (one, at) => one.Use == ColumnUse.Known ? 1UL << at : 0).Aggregate(0UL, static (a, b) => a | b);

    /// <summary>Reads the plan in a model's preprocessing.</summary>
    /// <exception cref="InvalidDataException">It is absent or damaged.</exception>
    public static ForecastPlan Of(JsonNode? preprocessing) => ForecastJson.Read(
        preprocessing?[FindField(preprocessing)], ForecastJson.Default.ForecastPlan, FindField(preprocessing),
        static plan => plan is { Horizon: >= 1 and <= LongestHorizon, Frequency.Step: > 0, Columns.Count: <= ForecastFeatures.MaxColumns }
            && plan.Cycles.Concat([plan.Smoothing.Season, plan.ClassicalSeason ?? 1, plan.BaselineSeason ?? 1])
                .All(static steps => steps is >= 1 and <= LongestSeason)
            && plan is { Effects: null or { Count: <= ColumnEffects.MaxTerms }, Time.Periods: null or { Count: > 0, Digits: 1 or 2 } }
            && plan.Effects?.All(term => term is { Column: >= 0, Reach: >= 0 } && term.Column < plan.Columns.Count) != false
            && plan.OmittedColumns?.Contains(null) != true
            && plan.Sums?.Fits(plan.Time) != false
            && (plan.Frequency.Opening is null || plan.Frequency.Opening.Step == plan.Frequency.Step)
            && plan.Columns.All(static column => column is not null && (column.Categories is null || column.IdsOf([]) is [])));

    public JsonNode ToJson() => JsonSerializer.SerializeToNode(this, ForecastJson.Default.ForecastPlan)!;

    /// <summary>Returns the columns that a history must have.</summary>
    public string[] ReadColumns() =>
        [.. Groups(), .. Time.ReadColumns(), .. Columns.Select(static one => one.Name).Prepend(TargetColumn).OfType<string>()];

    private static string FindField(JsonNode? preprocessing) =>
        Array.Find([FifthField, FourthField, ThirdField, SecondField], name => preprocessing?[name] is not null) ?? FirstField;
}

[JsonSourceGenerationOptions(
    PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, RespectNullableAnnotations = true,
    RespectRequiredConstructorParameters = true)]
[JsonSerializable(typeof(ForecastPlan))]
[JsonSerializable(typeof(ForecastCalibration))]
internal sealed partial class ForecastJson : JsonSerializerContext
{
    /// <summary>Reads and checks a field of <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">It is absent or damaged.</exception>
    public static T Read<T>(JsonNode? json, JsonTypeInfo<T> type, string field, Func<T, bool> isValid)
    {
        try
        {
            T value = json.Deserialize(type) ?? throw new JsonException("it is absent");
            return isValid(value) ? value : throw new JsonException("a value is out of range");
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException)
        {
            throw new InvalidDataException($"the field '{field}' in model.json is damaged: {error.Message}", error);
        }
    }
}
