using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Stages;
using Skein.Preprocessing.Series;

namespace Skein.Data.Anomalies;

/// <summary>Records the <see cref="DetectorContext"/> in the fitted preprocessing, and gives the clock an encoder of the week.</summary>
internal sealed class ContextEncoderStage : DecisionStage
{
    private const double Week = 7 * SeriesTime.Day;

    protected override void Apply(TableDraft draft)
    {
        DetectorContext? context = draft.Find<DetectorContext>();
        if (context is null or { Machine: null, Clock: null }) return;
        TablePreprocessor fitted = draft.Preprocessor;
        if (fitted.Columns.All(column => context.Includes(column.Name))) throw InputStage.NoInputs(draft.Table);

        CategoryEncoder[] machine = [.. fitted.Columns.OfType<CategoryEncoder>().Where(column => context.Includes(column.Name))];
        foreach (CategoryEncoder column in machine) NoteMachine(draft, column);
        List<ColumnEncoder> columns = [.. fitted.Columns];
        bool hasClock = ReplaceClock(draft, columns, context.Clock);
        if (draft.Plan.Initial is not null)
        {
            draft.Notices.Add(NoticeCode.ModelChoice,
                "the usual levels and cycles come from these rows alone, so a machine or a day of the week that they lack is forgotten");
        }

        TableReading reading = fitted.Reading! with
        {
            Machine = machine is [] ? null : Array.ConvertAll(machine, static column => column.Name),
            Clock = hasClock ? context.Clock : null,
        };
        draft.Set(new TablePreprocessor(columns, fitted.Target, fitted.Numbers) { Reading = reading });
    }

    private static void NoteMachine(TableDraft draft, CategoryEncoder column)
    {
        long? unknown = draft.Profile.Columns.FirstOrDefault(one => one.Name == column.Name)?.Distinct - column.Values.Count;
        draft.Notices.Add(NoticeCode.ModelChoice,
            $"each '{column.Name}' is compared with its own usual level, and an unseen one with the range of the known levels"
            + (unknown > 0 ? $"; {unknown:N0} count as unseen, because they are rare or only in the held-out rows" : ""));
    }

    /// <summary>Replaces or removes the clock's encoder, and returns whether there is one.</summary>
    private static bool ReplaceClock(TableDraft draft, List<ColumnEncoder> columns, string? clock)
    {
        int at = columns.FindIndex(column => column.Name == clock);
        if (at < 0) return false;
        if (columns[at] is DateTimeEncoder date && date.End - date.Start < DetectorContext.FewestDays * SeriesTime.Day)
        {
            columns.RemoveAt(at);
            draft.Notices.Add(NoticeCode.UnusedColumn, $"'{clock}' only orders the rows, and spans too few days for a daily cycle");
            return false;
        }

        if (draft.Plan.Initial is null) columns[at] = EncodeWeek(columns[at]);
        draft.Notices.Add(NoticeCode.ModelChoice, $"scores allow for any daily or weekly cycle along '{clock}'");
        return true;
    }

    private static ColumnEncoder EncodeWeek(ColumnEncoder column)
    {
        if (column is DateTimeEncoder date)
        {
            return new DateTimeEncoder
            {
                Name = date.Name,
                Start = Math.Floor(date.Start / Week) * Week,
                End = date.End,
                HasTrend = false,
                Periods = [Week],
                DayFirst = date.DayFirst,
            };
        }

        double first = ((NumberEncoder)column).Range![0];
        double week = 7 * DetectorContext.InferUnixDay(first);
        double start = Math.Floor(first / week) * week;
        return new NumberEncoder { Name = column.Name, Offset = start, Center = (float)week, Spread = (float)week, Range = [0, 2 * start] };
    }
}
