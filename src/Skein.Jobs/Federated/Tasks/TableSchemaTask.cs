using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Federated.Statistics;
using Skein.Workloads;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A table model whose scaling and vocabularies come from statistics across the devices.</summary>
internal sealed class TableSchemaTask(DataSchema schema, string? model) : SchemaTask(schema)
{
    private const int MostNewValues = 5000;
    private const double Day = 86_400, Week = 7 * Day, Year = 365.2425 * Day;

    public override string Name => TableModels.WorkloadName;

    public override string Model { get; } = Usage.OneOf("table model", model ?? TableModels.Names[0], TableModels.Names);

    public override Func<Tensor, Tensor, Tensor> Loss => TableModels.Loss;

    public override StatisticsPlan Plan => field ??= new StatisticsPlan(
        [
            .. from column in Schema.Inputs.Append(Schema.Target)
               from name in NumbersOf(column)
               select new NumberPlan(name, column.Minimum, column.Maximum),
        ],
        [
            .. Schema.Inputs.Where(static column => column.Type is ColumnType.Category or ColumnType.Text or ColumnType.Sequence)
                .Select(static column => new CategoryPlan(column.Name, column.Values) { HasTokens = column.Type != ColumnType.Category }),
        ])
    {
        MinimumCount = Schema.MinimumCount,
        MaximumCategories = MostNewValues,
    };

    public override string DefaultOptimizer => "adam";

    // The gradient of the squared error is unbounded.
    protected override double SgdRate => Schema.Target.Type == ColumnType.Category ? 0.05 : 0.01;

    protected override double AdamRate => 3e-3;

    /// <summary>Returns the names under which a column's numbers are summed: its own, one for each element of a vector, or none.</summary>
    public static IEnumerable<string> NumbersOf(SchemaColumn column) => column.Type switch
    {
        ColumnType.Number or ColumnType.DateTime => [column.Name],
        ColumnType.Vector => Enumerable.Range(0, column.Length).Select(element => $"{column.Name}[{element}]"),
        _ => [],
    };

    public override OwnSamples Read(string path, TableOptions options, string? source = null) =>
        BadInput.Refuse(() => new TableSamples(Schema, Table.Open(path, options), source, UnknownLabel));

    public override ModelDescription Describe(PooledStatistics? statistics)
    {
        Target target = Schema.ToTarget();
        if (!target.IsClassification)
        {
            NumberStatistics values = statistics!.Numbers[target.Name];
            target = target with { Center = (float)values.Mean, Spread = SpreadOf(values) };
        }

        return TableModels.Describe(
            new TablePreprocessor([.. Schema.Inputs.Select(column => EncoderOf(column, statistics!))], target), Model);
    }

    protected override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) => TableModels.Create(description);

    private static ColumnEncoder EncoderOf(SchemaColumn column, PooledStatistics statistics)
    {
        NumberStatistics[] numbers = [.. NumbersOf(column).Select(name => statistics.Numbers[name])];
        IReadOnlyList<string> values = statistics.Categories.GetValueOrDefault(column.Name, []);
        return column.Type switch
        {
            ColumnType.Number => new NumberEncoder
            {
                Name = column.Name,
                Center = (float)numbers[0].Mean,
                Spread = SpreadOf(numbers[0]),
                FlagsMissing = numbers[0].Count < statistics.Rows,
            },
            ColumnType.Vector => new VectorEncoder
            {
                Name = column.Name,
                Centers = [.. numbers.Select(static element => (float)element.Mean)],
                Spreads = [.. numbers.Select(SpreadOf)],
            },
            ColumnType.DateTime => DatesOf(column, numbers[0]),
            ColumnType.Boolean => new BooleanEncoder { Name = column.Name },
            ColumnType.Category => new CategoryEncoder { Name = column.Name, Values = values },
            ColumnType.Text => new TextEncoder { Name = column.Name, Length = column.Length, Vocabulary = values },
            _ => new SequenceEncoder { Name = column.Name, Length = column.Length, Vocabulary = values },
        };
    }

    // The first and last date would be single rows' values, so the span is that of evenly spread dates with the same moments.
    private static DateTimeEncoder DatesOf(SchemaColumn column, NumberStatistics dates)
    {
        double radius = Math.Max(1, Math.Sqrt(3) * dates.Deviation);
        double[] periods =
            [.. ((double[])[Day, Week, Year]).Where(period => 2 * radius >= 1.5 * period && (column.HasTime || period > Day))];
        return new DateTimeEncoder
        {
            Name = column.Name,
            Start = dates.Mean - radius,
            End = dates.Mean + radius,
            HasTrend = periods.Length == 0 || 2 * radius >= 4 * Week,
            Periods = periods,
        };
    }

    private static float SpreadOf(NumberStatistics values) => (float)values.Deviation is > 0 and var spread ? spread : 1;
}
