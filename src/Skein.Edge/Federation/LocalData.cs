using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Statistics;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Schemas;

namespace Skein.Edge.Federation;

/// <summary>A device's raw training rows: those of its CSV file, then the records that were added.</summary>
/// <remarks>A bad row of the file is an error, because the user can correct it. A bad record must not stop the device for good.</remarks>
internal sealed class LocalData(string? file, string? encoding, RecordLog records, ILogger logger)
{
    private const int StatisticsBatch = 1024;

    private readonly HashSet<long> reported = [];
    private readonly HashSet<string> notices = [];

    /// <summary>The words such as NA that the current run's schema lists as values; or null.</summary>
    public TableReading? Words { get; set; }

    /// <summary>Chooses the rows that the current run only scores; null if it trains on all.</summary>
    public RowHoldOut? HoldOut { get; set; }

    /// <inheritdoc cref="RowHoldOut.Find"/>
    public bool[] FindHeldOut(Rows rows) => HoldOut?.Find(rows) ?? new bool[rows.Count];

    /// <summary>Reads the file. A batch is valid until the next is requested.</summary>
    public IEnumerable<Rows> ReadFile(int batchSize) => file is null ? [] : Rows.ReadCsv(file, encoding, batchSize, Notify, Words);

    /// <summary>Reads a file of test rows in the same way.</summary>
    public IEnumerable<Rows> ReadTestFile(string path, int batchSize) => Rows.ReadCsv(path, encoding, batchSize, words: Words);

    /// <summary>Converts all rows, batch by batch.</summary>
    public IEnumerable<T> Read<T>(Func<Rows, T> convert, int batchSize) =>
        ReadFile(batchSize).Select(convert).Concat(ReadRecords(new Cursor(), convert, batchSize));

    /// <summary>
    /// Converts the records after a cursor, and advances it. Those that fail with <see cref="InvalidDataException"/> are skipped.
    /// </summary>
    public IEnumerable<T> ReadRecords<T>(Cursor cursor, Func<Rows, T> convert, int batchSize)
    {
        foreach ((Dictionary<string, string?>? Record, long Next)[] batch in records.ReadFrom(cursor.Offset).Chunk(batchSize))
        {
            Dictionary<string, string?>?[] all = [.. batch.Select(static line => line.Record)];
            List<T> results = [];
            if (Convert(all, cursor.Line, results) is not null)
            {
                for (int line = 0; line < all.Length; line++)
                {
                    if (Convert([all[line]], cursor.Line + line, results) is not { } problem || !reported.Add(cursor.Line + line)) continue;
                    logger.LogWarning("a record is skipped: {Problem}", problem);
                }
            }

            foreach (T result in results) yield return result;
            (cursor.Offset, cursor.Line) = (batch[^1].Next, cursor.Line + batch.Length);
        }

        string? Convert(Dictionary<string, string?>?[] some, long line, List<T> results)
        {
            if (some.Contains(null)) return $"{records.Path}, line {line} is damaged";
            try
            {
                results.Add(convert(Rows.Of(some!, row => $"{records.Path}, line {line + row}")));
                return null;
            }
            catch (InvalidDataException error)
            {
                return error.Message;
            }
        }
    }

    /// <summary>Returns the present training rows for the column statistics. A column is read when the coordinator asks for it.</summary>
    /// <param name="schema">The columns that it may ask for.</param>
    public LocalColumns ToColumns(JobSchema schema)
    {
        int count = Math.Max(1, Read(rows => FindHeldOut(rows).Count(static isHeldOut => !isHeldOut), StatisticsBatch).Sum());
        return new LocalColumns(
            count, name => ValuesOf(name, new NumberReader(name).Read, double.NaN),
            name => ValuesOf(name, rows => RawInputs.Texts(rows, name), ""));

        // Skipped records count as missing values.
        IEnumerable<T> ValuesOf<T>(string name, Func<Rows, T[]> read, T missing)
        {
            schema.CheckColumn(name);
            IEnumerable<T> training =
                from batch in Read(rows => read(rows).Zip(FindHeldOut(rows)), StatisticsBatch)
                from row in batch
                where !row.Second
                select row.First;
            return training.Concat(Enumerable.Repeat(missing, count)).Take(count);
        }
    }

    /// <summary>Warns of empty cells in the columns that the federation's schema calls never empty.</summary>
    public void CheckEmptyCells(string[] neverEmpty)
    {
        foreach (string name in neverEmpty)
        {
            int empty = Read(rows => RawInputs.Texts(rows, name).Count(string.IsNullOrEmpty), StatisticsBatch).Sum();
            if (empty > 0) Notify(SchemaFields.DescribeEmptyCells(name, empty));
        }
    }

    // The file is read many times.
    private void Notify(string notice)
    {
        if (notices.Add(notice)) logger.LogWarning("{Notice}", notice);
    }

    /// <summary>Reads the numbers that the statistics know by a name: a number or date column, or <c>name[i]</c> of a list.</summary>
    private sealed class NumberReader(string name)
    {
        private bool? isDate;

        public double[] Read(Rows rows)
        {
            int bracket = name.LastIndexOf('[');
            if (rows.Find(name) is null && bracket > 0 && name[^1] == ']'
                && uint.TryParse(name.AsSpan((bracket + 1)..^1), out uint element))
            {
                Cells lists = rows[name[..bracket]];
                return [.. Enumerable.Range(0, rows.Count).Select(row => ElementOf(CellValues.ParseVector(lists.Text(row)), element))];
            }

            // The first clear value decides, so that a stray date in a number column is an error rather than an outlier.
            Cells cells = rows[name];
            for (int row = 0; isDate is null && row < rows.Count; row++) isDate = DateSpellings.IsDateRatherThanNumber(cells.Text(row));

            return isDate == true ? RawInputs.Dates(rows, name) : RawInputs.Numbers(rows, name);
        }

        private static double ElementOf(double[]? list, uint element) => element < list?.Length ? list[element] : double.NaN;
    }

    /// <summary>A position in the records.</summary>
    internal sealed class Cursor
    {
        public long Offset { get; set; }

        public long Line { get; set; } = 1;
    }
}
