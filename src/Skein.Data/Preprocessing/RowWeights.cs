using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Finds a table's weight column, and sums it exactly, so that no result depends on how ranks divide the rows.</summary>
/// <param name="target">Has a <see cref="Target.WeightColumn"/>.</param>
internal sealed class RowWeights(Target target)
{
    private const int Roles = 3;

    // Weights are uneven if their effective sample size (Kish 1965) is below both of these.
    private const double FewRows = 100, SmallShare = 0.02;

    // The weight of each split, and then of each class's training rows; for a regression, their weighted targets.
    private readonly ExactSum[] sums = [.. Enumerable.Range(0, Roles + target.Width).Select(static _ => new ExactSum())];
    private readonly ExactSum[] squares = [.. Enumerable.Range(0, Roles).Select(static _ => new ExactSum())];
    private readonly long[] rows = new long[Roles], counted = new long[Roles];

    /// <summary>Returns the task with its weight column, by default the initial model's, among the ignored ones.</summary>
    /// <exception cref="InvalidDataException">The column is absent.</exception>
    /// <exception cref="ArgumentException">The column has another purpose.</exception>
    public static TableTask Select(Table table, TableTask task, List<Notice> notices)
    {
        if (task is { WeightColumn: null, InitialTarget: { WeightColumn: { } kept } initial })
        {
            notices.AddRange(NoteAbsent(table, initial));
            if (table.FindColumn(kept) is { } found && !task.Ignore.Any(ignored => table.FindColumn(ignored) == found))
            {
                task = task with { WeightColumn = found };
            }
        }

        if (task.WeightColumn is null) return task;
        string name = table.GetColumn(task.WeightColumn);
        string? use = Is(task.Target) ? "the --target" : table.GetColumns(task.GroupColumn).Contains(name) ? "the --group-column"
            : Is(task.TimeColumn) ? "the --time-column"
            : task.ColumnTypes.Any(column => Is(column.Key) && column.Value != ColumnType.Number) ? "given another type by --column"
            : task.Initial?.Inputs.Any(input => Is(input.Name)) == true ? "an input of the model of --init-from"
            : null;
        if (use is not null) throw new ArgumentException($"--weight-column '{name}' is also {use}: give the weights a column of their own");
        notices.Add(NoticeCode.UnusedColumn, $"'{name}' weights the rows in training and in the metrics, and is not an input of the model");
        return task with { WeightColumn = name, Ignore = [.. task.Ignore, name] };

        bool Is(string? column) => column is not null && table.FindColumn(column) == name;
    }

    /// <summary>Returns the request for a weight column, which goes just before the target's; none if the table lacks it.</summary>
    public static ColumnSpec[] SpecIn(Table table, string? column) =>
        column is null || table.FindColumn(column) is null ? [] : [new(column, ColumnKind.Number) { IsWeight = true }];

    /// <summary>Returns a note if a table lacks the weights of a model.</summary>
    public static Notice[] NoteAbsent(Table table, Target? target) => target?.WeightColumn is { } name && table.FindColumn(name) is null
        ? [new(NoticeCode.MissingValues, $"{table.Name} lacks the weight column '{name}', so all of its rows count equally")]
        : [];

    public static InvalidDataException AllZero(Target target, string rows) =>
        new($"the weight '{target.WeightColumn}' is 0 in all {rows}: give some of them a weight above 0");

    public void Add(LabeledRows batch, Func<int, RowRole> roleOf)
    {
        for (int row = 0; row < batch.Targets.Length; row++)
        {
            (RowRole role, double truth, double weight) = (roleOf(row), batch.Targets[row], batch.Weights[row]);
            if (role == RowRole.LeftOut || (target.IsClassification && truth < 0)) continue;
            rows[(int)role]++;
            if (weight > 0) counted[(int)role]++;
            sums[(int)role].Add(weight);
            squares[(int)role].Add(weight * weight);
            if (role != RowRole.Training) continue;
            if (target.IsClassification) sums[Roles + (int)truth].Add(weight);
            else sums[Roles].Add(weight * Math.Clamp(truth, target.Low ?? double.MinValue, target.High ?? double.MaxValue));
        }
    }

    /// <summary>Adds the rows of the table's other ranks, and warns of uneven weights. Collective.</summary>
    /// <exception cref="InvalidDataException">A split has no weight.</exception>
    public void Merge(Table table, List<Notice> notices)
    {
        long[][] parts = [rows, counted, .. sums.Concat(squares).Select(static sum => sum.Limbs)];
        long[] all = [.. parts.SelectMany(static part => part)];
        table.Group.Sum(all);
        for (int part = 0, at = 0; part < parts.Length; at += parts[part++].Length) all.AsSpan(at, parts[part].Length).CopyTo(parts[part]);
        for (int role = 0; role < Roles; role++)
        {
            if (rows[role] == 0) continue;
            string split = $"{rows[role]:N0} {(role == (int)RowRole.Training ? "training" : "held-out")} rows";
            if (counted[role] == 0) throw AllZero(target, $"{split} of {table.Name}");
            double effective = Math.Pow(sums[role].Value, 2) / squares[role].Value;
            if (effective < Math.Min(FewRows, SmallShare * counted[role]))
            {
                notices.Add(NoticeCode.UnevenWeights,
                    $"the weights in '{target.WeightColumn}' are so uneven that the {split} count like {effective:F0}: correct or cap the "
                    + "largest ones");
            }
        }
    }

    /// <summary>Returns the mean of a split's weights above 0.</summary>
    public double MeanOf(RowRole role) => sums[(int)role].Value / counted[(int)role];

    /// <summary>Returns a target with the weighted shares or mean of the training rows.</summary>
    public Target Apply(Target fitted)
    {
        double total = sums[(int)RowRole.Training].Value;
        double[] means = [.. sums.Skip(Roles).Select(sum => sum.Value / total)];
        return fitted.IsClassification ? fitted with { Shares = means } : fitted with { Mean = (float)means[0] };
    }
}
