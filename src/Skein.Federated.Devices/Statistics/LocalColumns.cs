namespace Skein.Federated.Devices.Statistics;

/// <summary>One device's values of the columns in a <see cref="StatisticsPlan"/>. Only sums over them leave the device.</summary>
internal sealed class LocalColumns
{
    // Lazily read numbers are kept for later queries up to this count: 8 MiB.
    private const int CachedNumbers = 1 << 20;

    private readonly Dictionary<string, double[]> numbers = [], ungrouped = [];
    private readonly Dictionary<string, (KeyValuePair<string, int>[] Rows, int MaxPerRow)> categories = [];
    private readonly HashSet<string> withEmptyCells = [];
    private readonly Func<string, IEnumerable<double>> readNumbers = static name => throw Missing(name);
    private readonly Func<string, IEnumerable<string?>> readCategories = static name => throw Missing(name);
    private (string? Name, float[] Values) sorted = (null, []);

    /// <summary>Creates an empty set of columns for the given number of rows, 1 or more.</summary>
    public LocalColumns(int rows)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(rows, 1);
        Rows = rows;
    }

    /// <summary>Creates columns that are read only when the coordinator asks for them, so that memory stays small.</summary>
    /// <param name="rows">The number of rows, 1 or more.</param>
    /// <param name="readNumbers">Returns the values of a number column, as for <see cref="AddNumbers"/>.</param>
    /// <param name="readCategories">Returns the values of a category column, as for <see cref="AddCategories"/>.</param>
    public LocalColumns(int rows, Func<string, IEnumerable<double>> readNumbers, Func<string, IEnumerable<string?>> readCategories)
        : this(rows) => (this.readNumbers, this.readCategories) = (readNumbers, readCategories);

    /// <summary>The number of rows.</summary>
    public int Rows { get; private init; }

    /// <summary>Adds a number column with one value per row. NaN, and anything beyond the range of float32, counts as missing.</summary>
    /// <exception cref="ArgumentException">The name is taken, or the number of values is not <see cref="Rows"/>.</exception>
    public void AddNumbers(string name, IEnumerable<double> values) =>
        numbers.Add(name, KeepPresent(Checked(name, values)));

    /// <summary>Adds a category column with one value per row. Null and the empty string count as missing.</summary>
    /// <inheritdoc cref="AddNumbers" path="/exception"/>
    public void AddCategories(string name, IEnumerable<string?> values) =>
        AddTokens(name, values.Select(static value => string.IsNullOrEmpty(value) ? [] : (string[])[value]), mostPerRow: 1);

    /// <summary>Adds a column with several categories per row, such as words. Each counts once per row.</summary>
    /// <param name="name">The column.</param>
    /// <param name="rows">Each row's categories.</param>
    /// <param name="mostPerRow">A public limit on the categories of one row, 1 or more. Further ones are ignored.</param>
    /// <inheritdoc cref="AddNumbers" path="/exception"/>
    public void AddTokens(string name, IEnumerable<IEnumerable<string>> rows, int mostPerRow)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(mostPerRow, 1);
        IEnumerable<string> tokens = Checked(name, rows).SelectMany(row => ReadRow(name, row, mostPerRow));
        categories.Add(name, ([.. tokens.CountBy(static token => token)], mostPerRow));
    }

    /// <summary>Returns the columns of a simulated client without rows, which still adds its noise.</summary>
    internal static LocalColumns CreateEmpty() => new(rows: 1, static _ => [], static _ => []) { Rows = 0 };

    /// <summary>Like <see cref="AddTokens"/>, but a category counts once for each group. A row changes a count by at most 1.</summary>
    internal void AddGroupedTokens(string name, IEnumerable<IEnumerable<string>> rows, int maxPerRow, string[] groups)
    {
        IEnumerable<(string Token, string Group)> pairs =
            from row in Checked(name, rows).Index()
            from token in ReadRow(name, row.Item, maxPerRow)
            select (token, groups[row.Index]);
        categories.Add(name, ([.. pairs.Distinct().CountBy(static pair => pair.Token)], maxPerRow));
    }

    /// <summary>For a column with one value of each group, adds all values. Only its exact mean and deviation use them.</summary>
    internal void AddUngrouped(string name, IEnumerable<double> values) => ungrouped.Add(name, KeepPresent(values));

    /// <summary>Like <see cref="NumbersOf"/>, with all rows of every group.</summary>
    internal double[] UngroupedOf(string name) => ungrouped.GetValueOrDefault(name) ?? NumbersOf(name);

    /// <summary>Returns the values that are not missing.</summary>
    internal double[] NumbersOf(string name)
    {
        if (numbers.TryGetValue(name, out double[]? values)) return values;
        AddNumbers(name, readNumbers(name));
        values = numbers[name];
        if ((long)numbers.Count * Rows > CachedNumbers) numbers.Remove(name);
        return values;
    }

    /// <summary>Returns the number of values that are below a bound in float32. Consecutive calls for a column share one sort.</summary>
    internal int CountBelow(string name, double bound)
    {
        if (sorted.Name != name)
        {
            sorted = (name, Array.ConvertAll(NumbersOf(name), static value => (float)value));
            Array.Sort(sorted.Values);
        }

        (int low, int high) = (0, sorted.Values.Length);
        while (low < high)
        {
            int middle = (low + high) >>> 1;
            (low, high) = sorted.Values[middle] < bound ? (middle + 1, high) : (low, middle);
        }

        return low;
    }

    /// <summary>Returns each category with its number of rows, and the largest number of categories in one row.</summary>
    internal (KeyValuePair<string, int>[] Rows, int MaxPerRow) CategoriesOf(string name)
    {
        if (!categories.ContainsKey(name)) AddCategories(name, readCategories(name));
        return categories[name];
    }

    /// <summary>Returns whether a row of a category column has no category.</summary>
    internal bool HasEmptyCell(string name)
    {
        if (!categories.ContainsKey(name)) AddCategories(name, readCategories(name));
        return withEmptyCells.Contains(name);
    }

    /// <summary>For a column with the categories of whole groups, records that one of their rows has none.</summary>
    internal void MarkEmptyCell(string name) => withEmptyCells.Add(name);

    private string[] ReadRow(string name, IEnumerable<string> row, int maxPerRow)
    {
        string[] tokens = [.. row.Distinct().Take(maxPerRow)];
        if (tokens is []) MarkEmptyCell(name);
        return tokens;
    }

    // The bound on one row's influence, on which differential privacy rests, needs exactly one value per row.
    private T[] Checked<T>(string name, IEnumerable<T> values)
    {
        T[] all = [.. values];
        return all.Length == Rows
            ? all
            : throw new ArgumentException($"the column '{name}' has {all.Length} values, but there are {Rows} rows", nameof(values));
    }

    private static double[] KeepPresent(IEnumerable<double> values) => [.. values.Where(static value => Math.Abs(value) <= float.MaxValue)];

    private static FederatedException Missing(string name) =>
        new($"the coordinator asks for statistics of the column '{name}', which this device has not provided");
}
