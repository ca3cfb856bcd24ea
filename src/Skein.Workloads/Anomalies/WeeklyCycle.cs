namespace Skein.Workloads.Anomalies;

/// <summary>
/// Fits values by their slot of the week, as a sum of the means of bins, such as the hours of working days and weekends. A division into
/// bins counts only as far as it predicts other days than those it was fitted on, so noise and drift are not taken for a cycle.
/// </summary>
internal sealed class WeeklyCycle
{
    private const int Folds = 5, Rounds = 4, DaySlots = RowContext.DaySlots, WeekSlots = RowContext.WeekSlots;

    // A division must explain this share of the variance, plus what chance explains in so many rows.
    private const double MinGain = 0.02, ChanceRows = 8;

    // The bin of each slot. Of two equally good divisions, the earlier and coarser is taken.
    private static readonly int[][] Divisions =
    [
        .. from days in (int[][])[[0, 0, 0, 0, 0, 0, 0], [0, 0, 1, 1, 0, 0, 0], [0, 1, 2, 3, 4, 5, 6]]
           from length in (int[])[DaySlots, 12, 4, 2, 1]
           select Enumerable.Range(0, WeekSlots).Select(slot => ((days[slot / DaySlots] * DaySlots) + (slot % DaySlots)) / length)
               .ToArray(),
    ];

    private readonly (int Row, int Machine, int Slot, int Fold)[] rows;
    private readonly int machines;

    /// <summary>Takes the week, the slot and the machine of each row, and the number of machines.</summary>
    public WeeklyCycle(long[] weeks, long[] slots, int[] owners, int machines)
    {
        this.machines = machines;
        rows =
        [
            .. from row in Enumerable.Range(0, slots.Length)
               where slots[row] < WeekSlots
               select (row, owners[row], (int)slots[row], (int)(Math.Abs((7 * weeks[row]) + (slots[row] / DaySlots)) % Folds)),
        ];
    }

    /// <summary>Whether any result so far differs between machines.</summary>
    public bool DiffersByMachine { get; private set; }

    /// <summary>Subtracts the cycle from values (NaN is missing), and returns it by machine and slot; null if there is none.</summary>
    public double[][]? Remove(double[] values)
    {
        double mean = values.Where(double.IsFinite).Average();
        for (int row = 0; row < values.Length; row++) values[row] -= mean;
        double[][]? cycle = null;
        for (int round = 0; round < Rounds && FindBest(values) is { } best; round++)
        {
            cycle ??= [.. Enumerable.Range(0, machines).Select(_ => Enumerable.Repeat(mean, WeekSlots).ToArray())];
            DiffersByMachine |= best.Stride > 0;
            foreach ((int row, int machine, int slot, _) in rows) values[row] -= best.At(machine, slot);
            for (int machine = 0; machine < machines; machine++)
            {
                for (int slot = 0; slot < WeekSlots; slot++) cycle[machine][slot] += best.At(machine, slot);
            }
        }

        return cycle;
    }

    private Effect? FindBest(double[] values)
    {
        var present = Array.FindAll(rows, one => !double.IsNaN(values[one.Row]));
        double min = present.Sum(one => values[one.Row] * values[one.Row]) * (MinGain + (ChanceRows / present.Length));
        Effect? best = null;
        foreach ((int[] bins, bool isOwn) in Divisions.Select(static bins => (bins, false))
            .Concat(Divisions.Where(_ => machines > 1).Select(static bins => (bins, true))))
        {
            int size = bins.Max() + 1, stride = isOwn ? size : 0;
            double[] means = new double[size * (isOwn ? machines : 1)];
            var cells = new (double Sum, int Count)[means.Length * Folds];
            foreach ((int row, int machine, int slot, int fold) in present)
            {
                ref (double Sum, int Count) cell = ref cells[(((machine * stride) + bins[slot]) * Folds) + fold];
                cell = (cell.Sum + values[row], cell.Count + 1);
            }

            (double weight, double gain) = CrossValidate(cells, means);
            if (gain > min) (best, min) = (new(bins, stride, means, weight), gain * 1.0001);
        }

        return best;
    }

    /// <summary>Fills in the means, and returns their best weight on held-out folds, with the squared error that it saves.</summary>
    private static (double Weight, double Gain) CrossValidate((double Sum, int Count)[] cells, double[] means)
    {
        double products = 0, squares = 0;
        for (int bin = 0; bin < means.Length; bin++)
        {
            (double total, int all) = (0, 0);
            foreach ((double sum, int count) in cells.AsSpan(bin * Folds, Folds)) (total, all) = (total + sum, all + count);
            means[bin] = total / Math.Max(1, all);
            foreach ((double sum, int count) in cells.AsSpan(bin * Folds, Folds))
            {
                double predicted = (total - sum) / Math.Max(1, all - count);
                (products, squares) = (products + (predicted * sum), squares + (predicted * predicted * count));
            }
        }

        double weight = squares > 0 ? Math.Clamp(products / squares, 0, 1) : 0;
        return (weight, weight * ((2 * products) - (weight * squares)));
    }

    private sealed record Effect(int[] Bins, int Stride, double[] Means, double Weight)
    {
        public double At(int machine, int slot) => Weight * Means[(machine * Stride) + Bins[slot]];
    }
}
