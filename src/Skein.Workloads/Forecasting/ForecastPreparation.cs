using System.Numerics;
using System.Text.Json.Nodes;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Series;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Reads a job's series and fits their plan, in which nothing depends on a target of the test span. The ranks do it together, and each
/// keeps its own series.
/// </summary>
/// <remarks>
/// The test span is the latest 20% of the rows, or <c>--test-data</c> that continues the series. The 15% before it decide early stopping.
/// Months such as <c>Jan-19</c> and quarters such as <c>Q1 2010</c> are read and written as their first day.
/// </remarks>
internal sealed class ForecastPreparation
{
    private const int FewestTimes = 8, FewestWarmUp = 8, MaxCategories = 255, Months = 12;
    private const double StoppingShare = 0.15;

    private readonly List<Notice> notices = [];
    private readonly TaskOptions options;
    private readonly Table table;
    private readonly TableReading? reading;
    private readonly PeriodSums? sums;
    private readonly List<string> unhelpful = [];
    private readonly string digest;
    private IReadOnlyList<ForecastColumn> candidates = [];

    /// <exception cref="InvalidDataException">The data is bad, irregular or too short.</exception>
    /// <exception cref="ArgumentException">A column has two purposes.</exception>
    public ForecastPreparation(TaskOptions options)
    {
        this.options = options;
        reading = TableReading.Of(options.Initial?.Description.Preprocessing);
        Table[] whole = OpenTables(options);
        table = whole[0].ShareOf(Group);
        RowLimit.CheckDeclaredPerRank(table);
        Table[] tables = whole is [_, var test] ? [table, test.ShareOf(Group, keepsColumns: false)] : [table];
        OwnedSeries rows;
        if (options.Initial is { } initial)
        {
            Plan = ForecastPlan.Of(initial.Description.Preprocessing);
            // No later retraining could bring back a column that this one removed.
            Plan = Plan with { Columns = [.. Plan.Columns.Select(static column => column with { IsProvisional = false })] };
            if (SkipsIncompletePeriod(options) && Plan.Sums is { IsAdditive: true }) Plan = Plan with { SkipsIncompletePeriod = true };
            (rows, sums) = (SeriesFiles.ReadRows(Plan, tables, notices.Add), Plan.Sums);
            candidates = Plan.Columns;
            PlanBacktest(rows, Plan.Horizon);
        }
        else
        {
            bool skipsIncomplete = SkipsIncompletePeriod(options);
            sums = options.Frequency is { } period ? new(period, options.PerPeriod) { SkipsIncomplete = skipsIncomplete } : null;
            (Plan, rows, reading) = Outline(tables);
        }

        table.Release();
        digest = ForecastDecisions.ComputeDigest(table, rows);
        Series = [.. SeriesFiles.Divide(Plan, rows, notices.Add).OrderBy(static series => series.Name, StringComparer.Ordinal)];
        if (options.Initial is not null) return;
        var lengths =
            new SortedValues(Group, [.. Series.Select(one => Backtest.StepsBefore(one, StoppingFrom)).Where(static steps => steps > 0)]);
        int usual = (int)lengths[lengths.Count / 2];
        Plan = WithSmoothing(Plan, Array.ConvertAll(ListFitted(), static series => series.Targets));
        RemoveUnrelatedColumns();
        NoteOptionalColumns();
        FittedSeries[] fitted = ListFitted();
        if (options.Rules.AdjustsSeries) Plan = WithAdjustments(Plan, fitted);
        Smoothing smoothing = Plan.Smoothing;
        Plan = Plan with
        {
            Cycles = [.. Plan.Frequency.Cycles().Where(steps => 2 * steps <= usual).Append(smoothing.Season).Except([1]).Order()],
            Calendar = [.. Plan.Frequency.Calendar(usual)],
            WarmUp = Math.Clamp(usual / 2, 1, Math.Max(2 * smoothing.Season, FewestWarmUp)),
            IsNeverNegative = !options.AllowNegative && !Any(fitted, static series => series.Targets.Any(static value => value < 0)),
            TracksCoverage = true,
            AllowsShortBlocks = true,
            FollowsLevelShifts = true,
            OmittedColumns = unhelpful is [] ? null : unhelpful,
        };
        Plan = Plan with { BaselineSeason = OwnSeasons.ChooseBaseline(Plan, Series, TestFrom, Group) };
    }

    private ForecastPlan Plan { get; set; }

    private ReadingGroup Group => options.Group;

    private TimeSeries[] Series { get; set; }

    private double StoppingFrom { get; set; }

    private double TestFrom { get; set; }

    /// <summary>Returns whether a run leaves out an incomplete last period. The run stores the answer, which decides its rows.</summary>
    public static bool SkipsIncompletePeriod(TaskOptions options) => options.Resolved.Choose("whole-periods", true);

    /// <summary>Lists the files of the job's table, and of any test data. Without a reading, that of any initial model applies.</summary>
    public static Table[] OpenTables(TaskOptions options, TableReading? trained = null)
    {
        trained ??= TableReading.Of(options.Initial?.Description.Preprocessing);
        TableOptions opening = options.Reading with { Trained = trained, DefersOpening = true };
        var table = Table.Open(options.Data, opening with { Progress = options.Progress });
        return options.TestData is { } test ? [table, Table.Open(test, opening)] : [table];
    }

    /// <summary>Returns the result, and adds it to the run's decisions. Collective.</summary>
    public ForecastData Finish()
    {
        uint checksum = Group.Concat(OwnChecksum()).Aggregate(0u, static (sum, own) => Crc32C.Join(sum, own.Sum, own.Bytes));
        string[] lines = Describe();
        JsonObject preprocessing = ForecastColumns.CreatePreprocessing(Plan, reading);
        var outline = new SeriesOutline(preprocessing, StoppingFrom, TestFrom, checksum, lines, [.. notices], SortColumns());
        options.Decisions?.Set(ForecastDecisions.Name, new ForecastDecisions(outline, candidates) { Digest = digest });
        return new(Plan, outline, Series);
    }

    private ColumnUsage SortColumns()
    {
        (string?, string)[] uses =
        [
            (Plan.Target, "target"),
            .. Plan.Time.ReadColumns().Select(static name => (name, "time")),
            .. table.ColumnsIn(Plan.Group).Select(static name => (name, "group")),
            .. Plan.Columns.Select(static column => (column.Name, column.Use == ColumnUse.Known ? "known in advance" : "past values")),
        ];
        return ColumnUsage.Of(table, uses, options.Ignore).Without(unhelpful);
    }

    private FittedSeries[] ListFitted() =>
    [
        .. Series.Select(series => new FittedSeries(series.Values[..Backtest.StepsBefore(series, TestFrom)], series.Columns))
            .Where(static series => series.Targets.Length > 0),
    ];

    // The user asks for a column by naming it, or by planning it in rows without a target.
    private ForecastColumn[] ChooseCandidates(ForecastColumn[] columns, ColumnRoles roles, OwnedSeries rows)
    {
        string[] named = [.. ColumnRoles.SplitLists(options.KnownColumns, table).Concat(roles.Types.Keys).Select(table.GetColumn)];
        ForecastColumn[] unnamed = Array.FindAll(columns, column => !named.Contains(column.Name));
        ForecastColumn[] details = options.Frequency is { } period ? TransactionDetails.Find(unnamed, rows, TestFrom, period) : [];
        LeaveOut(details, $"details of single rows, which do not describe a whole {options.Frequency}");
        return [.. columns.Except(details).Select(one => one with { IsProvisional = unnamed.Contains(one) && one.Use != ColumnUse.Known })];
    }

    private void LeaveOut(ForecastColumn[] columns, string reason)
    {
        if (columns is not []) notices.Add(ForecastColumns.NoteLeftOut(columns, reason));
        unhelpful.AddRange(columns.Select(static column => column.Name));
    }

    private void RemoveUnrelatedColumns()
    {
        if (!Plan.Columns.Any(static column => column.IsProvisional)) return;
        var screening = new ColumnScreening(Plan, Series, TestFrom, Group);
        int[] kept = [.. Enumerable.Range(0, Plan.Columns.Count).Where(at => !Plan.Columns[at].IsProvisional || screening.IsRelated(at))];
        LeaveOut([.. Plan.Columns.Where((_, at) => !kept.Contains(at))], $"no clear relation to '{Plan.Target}' in the training rows");
        Plan = Plan with { Columns = Array.ConvertAll(kept, at => Plan.Columns[at]) };
        Series = Array.ConvertAll(Series, series => series.WithColumns(kept));
    }

    private void NoteOptionalColumns()
    {
        string[] optional = [.. Plan.Columns.Where(static one => one.Use == ColumnUse.Optional).Select(static one => one.Name)];
        if (optional is []) return;
        notices.Add(NoticeCode.ScoreCaveat,
            $"the metrics use only past values of {NameLookup.List(optional)}; name those that are known in advance in "
            + "--known-columns. skein predict also uses any later values that it is given");
    }

    private string[] Describe()
    {
        string season = DescribeSeason();
        IEnumerable<string> columns = Plan.Columns.GroupBy(static column => column.Use).OrderBy(static use => use.Key).Select(static use =>
            $"  {(use.Key == ColumnUse.Known ? "in advance" : "past values"),-11} {string.Join(", ", use.Select(static one => one.Name))}");
        int longest = Group.Concat(Series.Select(static series => series.Values.Length).DefaultIfEmpty().Max()).Max();
        return
        [
            $"{table.Name}: {Group.Total(Series.Length):N0} series of up to {longest:N0} steps",
            $"  {"target",-11} {Plan.Target} (forecast of {Plural.Count(Plan.Horizon, "step")})",
            $"  {"time",-11} {string.Join(", ", Plan.Time.ReadColumns())} ({sums?.Noun ?? "step"}s of {Plan.Frequency}; {season})",
            .. columns,
        ];
    }

    private string DescribeSeason()
    {
        if (Plan.Smoothing.Season > 1) return $"a season of {Plan.Smoothing.Season:N0} steps";
        long seasonal = OwnSeasons.CountSeries(Plan, Series, TestFrom, Group);
        return seasonal > 0 ? $"a season of {Plan.ClassicalSeason:N0} steps in {seasonal:N0} series" : "no clear season";
    }

    private bool Any<T>(IEnumerable<T> own, Func<T, bool> holds) => Group.Run(() => own.Any(holds)).Contains(true);

    private ForecastPlan WithSmoothing(ForecastPlan plan, double[][] values)
    {
        Smoothing smoothing = SmoothingSearch.Run(values, plan.Frequency, plan.Horizon, Group);
        // A series may have a season that most others lack. Plain numbers are tried as months, which covers quarters too.
        int[] cycles = plan.Time.AreDates ? [.. plan.Frequency.Cycles(), 1] : [plan.Time.Periods?.Count ?? Months, smoothing.Season];
        int season = smoothing.Season > 1 && cycles.Contains(smoothing.Season) ? smoothing.Season : cycles[0];
        return plan with { Smoothing = smoothing, ClassicalSeason = options.Rules.AdjustsSeries ? season : null };
    }

    // Events and outliers distort the first choice of the smoothing, so it is chosen again without them.
    private ForecastPlan WithAdjustments(ForecastPlan plan, FittedSeries[] fitted)
    {
        plan = SharedEffects.Fit(plan with { Effects = SharedEffects.Choose(plan, fitted, Group) }, fitted, Group);
        (double[] Values, long Outliers)[] adjusted =
        [
            .. fitted.Select(one => new AdjustedSeries(plan, one.Targets, one.Columns))
                .Select(static one => (one.Restore(), (long)one.OutlierSteps.Count)),
        ];
        long outliers = Group.Total(adjusted.Sum(static one => one.Outliers));
        if (outliers > 0)
        {
            notices.Add(NoticeCode.OutOfRange,
                $"{Plural.Count(outliers, "training value")} of '{plan.Target}' "
                + $"{Plural.Choose(outliers, "is a brief dropout or spike", "are brief dropouts or spikes")}, "
                + "which later forecasts do not follow");
        }
        else if (plan.Effects is null)
        {
            return plan;
        }

        plan = WithSmoothing(plan, Array.ConvertAll(adjusted, static one => one.Values));
        return SharedEffects.Fit(plan, fitted, Group);
    }

    private TimeColumn InferTime(ColumnRoles roles)
    {
        string[] columns = table.GetColumns(roles.Time);
        foreach (string column in columns) (roles with { Time = column }).Check(table);
        TimeColumn time = columns switch
        {
            [var only] => InferNotation(only, roles),
            [var year, var period] => PeriodInference.Join(table, year, period),
            _ => throw new ArgumentException(
                "--time-column takes one column, or a year and its period: join further parts into a date, as in 2024-03-01"),
        };
        if (time.Periods is var (first, last, _))
        {
            notices.Add(NoticeCode.ColumnType,
                $"'{time.Name}' is read as the periods {first} to {last} of every year; for another calendar, write dates or ISO weeks");
        }

        return sums?.Fits(time) != false ? time : throw new InvalidDataException(
            $"--frequency {options.Frequency} cannot tell the {options.Frequency} of the times in '{time.Name}' of {table.Name}: write "
            + "them like 2024-03-01 or 2024-03-01T14:30");
    }

    private void CheckFrequency(TimeColumn time, OwnedSeries rows)
    {
        if (options.Frequency is not { } period) return;
        // A run that was started without this check can still be resumed.
        uint?[] resumed = Group.AllGather(options.ReadResumedChecksum?.Invoke());
        if (resumed.Any(static checksum => checksum is not null)) return;
        FrequencyCheck.Run(period, rows.Times, $"'{time.Name}' of {table.Name}", Group);
    }

    private TimeColumn InferNotation(string column, ColumnRoles roles)
    {
        TimeColumn time = SeriesRows.InferTime(table, column, roles.Types, notices);
        bool isNumber = roles.Types.Any(given => given.Value == ColumnType.Number && table.FindColumn(given.Key) == column);
        return options.Rules.InfersNumberedPeriods && !isNumber ? PeriodInference.Run(table, time) : time;
    }

    private Frequency InferFrequency(TimeColumn time, SeriesTime[][] series)
    {
        Frequency frequency = FrequencyInference.Run(series, time.AreDates, Group)
            ?? throw new InvalidDataException($"no series of {table.Name} has two rows: check --group-column");
        if (time.Notation == TimeNotation.Number && Any(series, times => PeriodInference.RollsOver(times, frequency.Step)))
        {
            notices.Add(NoticeCode.ColumnType,
                $"'{time.Name}' jumps like a calendar, but continues as a plain number: write weeks as 2024-W05, months as 2024-03 and "
                + "days as 2024-03-01");
        }

        return frequency;
    }

    private Frequency WithOpeningHours(Frequency frequency, OwnedSeries rows)
    {
        IEnumerable<SeriesTime[]> series = Enumerable.Range(0, rows.Times.Length).Where(row => !rows.Columns[0].IsMissing(row))
            .GroupBy(row => rows.Names[row], row => StepOf(rows.Times[row])).Select(static times => times.ToArray());
        return OpeningInference.Run(frequency, [.. series], Group);
    }

    private SeriesTime StepOf(SeriesTime time) => sums?.StartOf(time) ?? time;

    private (uint Sum, long Bytes) OwnChecksum()
    {
        (uint sum, long bytes) = (0, 0);
        foreach (double[] values in Series.SelectMany(static series => series.Columns.Prepend(series.Values)))
        {
            foreach (double x in values) sum = BitOperations.Crc32C(sum, double.IsNaN(x) ? 1 : BitConverter.DoubleToUInt64Bits(x));
            bytes += (long)values.Length * sizeof(double);
        }

        return (sum, bytes);
    }

    private (ForecastPlan Plan, OwnedSeries Rows, TableReading Reading) Outline(Table[] tables)
    {
        var roles = new ColumnRoles(options.Target ?? Table.NoTarget)
        {
            // The values that are counted need not be numbers.
            IsClassification = options.PerPeriod == PeriodSums.Count,
            Group = options.GroupColumn,
            Time = options.TimeColumn,
            Ignored = [.. ColumnRoles.SplitLists(options.Ignore, table)],
            Types = ColumnTypes.ParseOverrides(options.Column),
        };
        TimeColumn time = InferTime(roles);
        string[] groups = table.GetColumns(roles.Group);
        string? group = groups is [] ? null : string.Join(',', groups);
        string? targetColumn = options.Target is null ? null : table.GetColumn(options.Target);
        string target = targetColumn ?? ForecastPlan.RowCount;
        string[] keys = [.. groups, .. time.ReadColumns()];
        if (ForecastPredictor.Outputs.FirstOrDefault(keys.Contains) is { } taken)
        {
            throw new InvalidDataException($"{table.Name} has a column '{taken}', which forecasts have too: rename it");
        }

        TableProfile profile = roles.Ignore(keys).InferTypes(new(table));
        notices.AddRange(profile.Findings);
        ForecastColumn[] read =
        [
            .. from column in profile.Columns
               where column.Name != target && column.Type is ColumnType.Number or ColumnType.Boolean or ColumnType.Category
               orderby column.Name.ToUpperInvariant()
               // A column that is empty except on its events: only a category has a value for the empty cell.
               let marksEvents = options.Rules.ReadsEvents && column.Min > 0
                   && column.Distinct <= ColumnScreening.MaxMarks && 2 * column.Missing > profile.Rows
               select new ForecastColumn(column.Name, ColumnUse.Past, column.Type == ColumnType.Number && !marksEvents ? null : []),
        ];
        candidates = read;
        OwnedSeries rows = SeriesFiles.Read(tables, group, time, targetColumn, options.PerPeriod, read);
        notices.AddRange([.. table.GatherFindings().Except(notices)]);
        if (rows.Skipped > profile.SkippedRows) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(rows.Skipped, "bad row")} in all");
        int[][] series = sums is null ? Group.Together(() => time.Order(rows.Names, rows.Times, rows.Locate)) : [];
        int horizon = options.Horizon!.Value;
        PlanBacktest(rows, horizon);
        CheckFrequency(time, rows);
        Frequency frequency =
            sums?.Frequency ?? InferFrequency(time, [.. series.Select(own => Array.ConvertAll(own, row => rows.Times[row]))]);
        if (options.Rules.SkipsClosedTimes && sums?.IsAdditive != true) frequency = WithOpeningHours(frequency, rows);
        ForecastColumn[] columns = ChooseColumns(read, rows, series, frequency, horizon);
        string[] used = [target, .. columns.Select(static column => column.Name)];
        if (profile.Columns.Select(static column => column.Name).Except(used).ToArray() is [_, ..] unused)
        {
            notices.Add(NoticeCode.UnusedColumn,
                $"left out {NameLookup.List(unused)}: a forecast reads numbers and categories that vary (see --column)");
        }

        if (options.Rules.ScreensForecastColumns) columns = ChooseCandidates(columns, roles, rows);
        var plan = new ForecastPlan(target, group, time, frequency, horizon, columns)
        {
            GroupColumns = groups.Length > 1 ? groups : null,
            SummedBy = options.Frequency,
            PerPeriod = options.PerPeriod,
            SkipsIncompletePeriod = sums is { SkipsIncomplete: true, IsAdditive: true },
            SkipsClosedTimes = options.Rules.SkipsClosedTimes,
            Smoothing = new(1, 1, 0, 0, 0, 0),
            Cycles = [],
            Calendar = [],
        };
        return (plan, rows, profile.Reading.Of(used.Skip(1), target));
    }

    private ForecastColumn[] ChooseColumns(ForecastColumn[] read, OwnedSeries rows, int[][] series, Frequency frequency, int horizon)
    {
        string[] declared = [.. ColumnRoles.SplitLists(options.KnownColumns, table).Select(table.GetColumn)];
        if (declared.Except(read.Select(static column => column.Name)).FirstOrDefault() is { } other)
        {
            throw new ArgumentException($"--known-columns names '{other}', which is not a further column of numbers or categories");
        }

        // A few rows without a target may be an outage. Rows that reach a whole horizon beyond all targets are a plan.
        int[] known = [.. Enumerable.Range(0, rows.Times.Length).Where(row => !rows.Columns[0].IsMissing(row))];
        IEnumerable<SeriesTime> steps =
            known.Select(row => StepOf(rows.Times[row])).Where(step => frequency.Opening?.IsOpen(step) != false);
        SeriesTime end = Latest(Group.Concat(Latest(steps)))[0];
        IEnumerable<int> tails = sums is null ? series.SelectMany(own => own.TakeLast(horizon)) : Enumerable.Range(0, rows.Times.Length);
        int[] later = [.. tails.Where(row => StepOf(rows.Times[row]).Instant > end.Instant)];
        bool hasPlan = Any(later, row => frequency.Steps(end, StepOf(rows.Times[row])) >= horizon);
        List<ForecastColumn> columns = [];
        foreach ((ForecastColumn column, Column cells) in read.Zip(rows.Columns.Skip(1)))
        {
            bool isKnown = declared.Contains(column.Name) || (hasPlan && Any(later, row => !cells.IsMissing(row)));
            // The first event of a known column may fall into the test span.
            double until = isKnown && options.Rules.ReadsEvents ? double.PositiveInfinity : TestFrom;
            int[] earlier =
                [.. known.Where(row => rows.Times[row].Instant < until && (column.Categories is not null || !cells.IsMissing(row)))];
            if (Group.Concat(Differing(earlier)).Distinct().Count() < 2) continue;
            bool isStatic = !Any(earlier.GroupBy(row => rows.Names[row]), own => Differing(own).Length > 1);
            columns.Add(new(
                column.Name, isStatic ? ColumnUse.Past : isKnown ? ColumnUse.Known : ColumnUse.Optional,
                column.Categories is null ? null : Frequent(earlier.Select(row => cells.Texts[row] ?? ""))));

            ulong[] Differing(IEnumerable<int> some) => [.. some.Select(row => CellKeys.Hash(cells, row)).Distinct().Take(2)];
        }

        if (columns.Count > ForecastFeatures.MaxColumns)
        {
            throw new InvalidDataException(
                $"{table.Name} has {columns.Count} further columns, and the limit is {ForecastFeatures.MaxColumns}: use --ignore");
        }

        if (declared.Length > 0 || columns.Any(static column => column.Use == ColumnUse.Known))
        {
            return [.. columns.Select(static column => column.Use == ColumnUse.Optional ? column with { Use = ColumnUse.Past } : column)];
        }

        return [.. columns];

        string[] Frequent(IEnumerable<string> values) =>
            ByKey.FindTopByCount(Group, values, static value => Identifier.Of(value).Hash, MaxCategories, StringComparer.Ordinal);

        static SeriesTime[] Latest(IEnumerable<SeriesTime> times) =>
            times.Any() ? [times.MaxBy(static time => (time.Instant, time.Clock))] : [];
    }

    private void PlanBacktest(OwnedSeries rows, int horizon)
    {
        int[] known = [.. Enumerable.Range(0, rows.Times.Length).Where(row => !rows.Columns[0].IsMissing(row))];
        double[] own = SeriesFiles.KnownInstants(rows, sums);
        var all = new SortedValues(Group, own);
        if (options.TestData is null)
        {
            TestFrom = HoldOut.Of(options.ValidationSplit).LatestSteps(all, options.ValidationSplit is null ? horizon : 1);
        }
        else
        {
            var later = new SortedValues(Group, [.. known.Where(rows.IsOfLastTable).Select(row => rows.Times[row].Instant)]);
            TestFrom = later.Count == 0 ? double.NegativeInfinity : later[0];
            if (Group.Total(known.Count(row => rows.Times[row].Instant >= TestFrom)) != later.Count)
            {
                throw new InvalidDataException($"the test data {options.TestData} must continue the series: it needs targets, all of them "
                    + $"later than those of {table.Name}");
            }

            IEnumerable<double> steps = known.Where(rows.IsOfLastTable).Select(row => StepOf(rows.Times[row]).Instant);
            TestFrom = Group.Concat(steps.Append(double.MaxValue).Min()).Min();
        }

        double[] times = all.Ends(FewestTimes);
        if (times.Length < FewestTimes || times.Count(time => time < TestFrom) < FewestTimes / 2)
        {
            ByKey.Count(Group, Array.ConvertAll(own, SortedValues.OrderedBits), out long count);
            throw new InvalidDataException(
                $"{table.Name} has {Plural.Count(count, "time")} with a value of '{rows.Columns[0].Name}', too few for a backtest: "
                + $"it needs {FewestTimes}, of which {FewestTimes / 2} are not held out");
        }

        double share = options.TestData is null ? StoppingShare : options.ValidationSplit ?? StoppingShare;
        StoppingFrom = HoldOut.Of(share).LatestSteps(new(Group, Array.FindAll(own, time => time < TestFrom)), horizon);
    }
}
