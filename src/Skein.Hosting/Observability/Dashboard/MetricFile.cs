using System.Buffers;
using Microsoft.Win32.SafeHandles;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>
/// The metrics of one rank. They are read as far as they are written; in memory stay buckets of steps, and where in the file which steps
/// are, so that a part can be read again in more detail. Thread-safe.
/// </summary>
/// <param name="path">The file, which may grow, and may not be there yet.</param>
/// <param name="detail">The most buckets of each number.</param>
internal sealed class MetricFile(string path, int detail)
{
    private const int PieceBytes = 256 << 10;
    private const int LongestLine = 64 << 20;

    // Enough to have times in it, which no two runs have in common.
    private const int BeginningBytes = 1024;

    // More than this takes longer than somebody who zooms wants to wait.
    private const long MaxReadAgain = 24 << 20;

    private const string Rate = "samples_per_second", Samples = "samples", StepSeconds = "step_seconds";

    private readonly Lock gate = new();
    private readonly List<Piece> pieces = [];
    private MetricTable table = new(() => new MetricSeries(detail));
    private ResumePoints resumes = new();
    private bool hasAbandonedSteps;
    private long previous = -1;
    private int pieceBytes = PieceBytes;
    private byte[] beginning = [];
    private long position;
    private long length;
    private long first = long.MaxValue;
    private long last;

    /// <summary>The part of it that is read, from 0 to 1.</summary>
    public double Read => length == 0 ? 1 : (double)position / length;

    /// <summary>The last step; 0 where there is none.</summary>
    public long Last => last;

    /// <summary>The name of a step.</summary>
    public string Axis => table.Line.Axis;

    /// <summary>Returns the names of all numbers.</summary>
    /// <param name="withZeros">Also of what has been 0 throughout.</param>
    public string[] Names(bool withZeros)
    {
        lock (gate) return [.. table.Names.Where(column => withZeros || !column.IsZero).Select(static column => column.Name)];
    }

    /// <summary>Reads on by a piece, which has a whole line at least, or is part of one that is too long.</summary>
    /// <returns>False when all that is written has been read.</returns>
    /// <exception cref="IOException">The file cannot be read.</exception>
    public bool ReadOn()
    {
        lock (gate)
        {
            if (!File.Exists(path)) return false;
            using SafeFileHandle file = Open();
            length = RandomAccess.GetLength(file);
            if (length < position || !HasSameBeginning(file))
            {
                resumes = new();
                Restart();
            }

            if (length == position) return RestartIfAbandoned();
            using IMemoryOwner<byte> rented = MemoryPool<byte>.Shared.Rent(pieceBytes);
            Span<byte> buffer = rented.Memory.Span;
            int count = RandomAccess.Read(file, buffer[..pieceBytes], position);
            int whole = buffer[..count].LastIndexOf((byte)'\n') + 1;
            if (whole > 0)
            {
                Piece piece = AddLines(buffer[..whole]);
                if (position == 0) beginning = buffer[..Math.Min(whole, BeginningBytes)].ToArray();
                position += whole;
                if (piece.First <= piece.Last) pieces.Add(piece);
                first = Math.Min(first, piece.First);
                last = Math.Max(last, piece.Last);
                return position < length || RestartIfAbandoned();
            }

            // Half a line is left for later, unless it is longer than any.
            if (count < pieceBytes) return RestartIfAbandoned();
            if (pieceBytes >= LongestLine)
            {
                position += count;
                return true;
            }

            pieceBytes *= 2;
            return ReadOn();
        }
    }

    /// <summary>The numbers of some steps, in as much detail as there is room for.</summary>
    /// <param name="names">Which; those that are not there are left out.</param>
    /// <param name="from">The first step.</param>
    /// <param name="to">The last step.</param>
    /// <param name="points">The most buckets that are wanted.</param>
    public MetricCurves Curves(IReadOnlyCollection<string> names, long from, long to, int points)
    {
        long width;
        Piece[] again = [];
        lock (gate)
        {
            from = Math.Max(from, Math.Min(first, last));
            to = Math.Max(from, Math.Min(to, last));
            width = WidthFor(to - from + 1, points);
            MetricSeries[] series = [.. names.Select(table.Find).OfType<MetricSeries>()];
            long kept = series.Select(static series => series.Width).DefaultIfEmpty(1).Max();
            if (width < kept)
            {
                again = [.. pieces.Where(piece => piece.First <= to && piece.Last >= from)];
                if (again.Sum(static piece => (long)piece.Length) > MaxReadAgain) (again, width) = ([], kept);
            }

            from -= from % width;
            if (again.Length == 0) return Collect(table, names, from, to, width);
        }

        int count = (int)((to - from) / width) + 1;
        var detailed = new MetricTable(() => new MetricSeries(count, from, width), [.. names, Samples, StepSeconds]);
        ReadAgain(again, detailed, from, to);
        lock (gate) return Collect(detailed, names, from, to, width);
    }

    /// <summary>The mean of a number over stretches of steps, from what is in memory.</summary>
    /// <param name="name">The number.</param>
    /// <param name="start">The first step of the first stretch; a multiple of <paramref name="width"/>.</param>
    /// <param name="width">How many steps each has; not fewer than <see cref="WidthOf"/> says.</param>
    /// <param name="count">How many there are.</param>
    public IReadOnlyList<float?> Means(string name, long start, long width, int count)
    {
        var buckets = new MetricBucket[count];
        lock (gate) table.Find(name)?.AddTo(buckets, start, width);
        return new MetricCurve(buckets, 1).Mean;
    }

    /// <summary>Returns how many steps the buckets of a number have.</summary>
    public long WidthOf(string name)
    {
        lock (gate) return table.Find(name)?.Width ?? 1;
    }

    /// <summary>The sum of a number over all steps.</summary>
    public double Sum(string name)
    {
        lock (gate) return table.Find(name)?.Sum ?? 0;
    }

    /// <summary>The largest of a number.</summary>
    public float? High(string name)
    {
        lock (gate)
        {
            if (table.Find(name) is not { } series) return null;
            float high = float.NegativeInfinity;
            foreach (MetricBucket bucket in series.Buckets) high = bucket.Count > 0 ? MathF.Max(high, bucket.High) : high;
            return float.IsFinite(high) ? high : null;
        }
    }

    /// <summary>The last step that had been done at a time since the beginning.</summary>
    public long StepAt(double seconds)
    {
        lock (gate)
        {
            if (table.Find(MetricTable.Clock) is not { } clock) return last;
            for (int i = 0; i < clock.Buckets.Length; i++)
            {
                if (clock.Buckets[i] is { Count: > 0 } bucket && bucket.High >= seconds) return i * clock.Width;
            }

            return last;
        }
    }

    /// <summary>Returns the time from the beginning to the end of a step.</summary>
    public double? TimeOf(double step)
    {
        if (table.Find(MetricTable.Clock) is not { } clock) return null;
        int at = (int)Math.Min((long)(step / clock.Width), clock.Buckets.Length - 1);
        while (at > 0 && clock.Buckets[at].Count == 0) at--;
        // A point can lie before the first step, whose number is 1 or more.
        while (at >= 0 && at < clock.Buckets.Length - 1 && clock.Buckets[at].Count == 0) at++;
        if (at < 0 || clock.Buckets[at] is not { Count: > 0 } bucket) return null;
        double within = clock.Width == 1 ? 0 : (step - (at * clock.Width)) / (clock.Width - 1);
        return double.Lerp(bucket.Low, bucket.High, Math.Clamp(within, 0, 1));
    }

    /// <summary>Returns how many steps a point has to stand for, so that there are not more than so many; a power of two.</summary>
    public static long WidthFor(long steps, int points)
    {
        long width = 1;
        // The first and the last may be parts of one.
        while ((steps / width) + (width > 1 ? 2 : 0) > points) width *= 2;
        return width;
    }

    private MetricCurves Collect(MetricTable from, IReadOnlyCollection<string> names, long start, long end, long width)
    {
        int count = (int)((end - start) / width) + 1;
        var curves = new Dictionary<string, MetricBucket[]>();
        foreach (string name in names)
        {
            if (from.Find(name) is not { } series) continue;
            series.AddTo(curves[name] = new MetricBucket[count], start, width);
        }

        if (curves.TryGetValue(Rate, out MetricBucket[]? rates)) WeighByTime(rates, from, start, width);
        int[] filled = [.. Enumerable.Range(0, count).Where(at => curves.Values.Any(buckets => buckets[at].Count > 0))];
        double[] steps = [.. filled.Select(at => Math.Min(start + (at * width) + ((width - 1) / 2.0), last))];
        double?[] seconds = [.. steps.Select(TimeOf)];
        return new MetricCurves(
            width, steps, seconds.Contains(null) ? null : [.. seconds.Select(static time => (float)time!.Value)],
            curves.ToDictionary(static curve => curve.Key, curve => new MetricCurve(filled.Select(at => curve.Value[at]), width)));
    }

    // The mean of the steps' rates would overlook the slow steps, which take most of the time.
    private static void WeighByTime(MetricBucket[] rates, MetricTable from, long start, long width)
    {
        var samples = new MetricBucket[rates.Length];
        var seconds = new MetricBucket[rates.Length];
        from.Find(Samples)?.AddTo(samples, start, width);
        from.Find(StepSeconds)?.AddTo(seconds, start, width);
        for (int at = 0; at < rates.Length; at++)
        {
            if (samples[at].Count > 0 && seconds[at].Mean > 0) rates[at].Mean = samples[at].Mean / seconds[at].Mean;
        }
    }

    private void ReadAgain(Piece[] again, MetricTable detailed, long from, long to)
    {
        using SafeFileHandle file = Open();
        using IMemoryOwner<byte> rented = MemoryPool<byte>.Shared.Rent(again.Max(static piece => piece.Length));
        Span<byte> buffer = rented.Memory.Span;
        foreach (Piece piece in again)
        {
            int count = RandomAccess.Read(file, buffer[..piece.Length], piece.Offset);
            ReadOnlySpan<byte> lines = buffer[..count];
            foreach (Range line in lines.Split((byte)'\n'))
            {
                if (!detailed.Line.Parse(lines[line])) continue;
                detailed.Add(from, Math.Min(to, resumes.LastKeptStep(piece.Offset + line.Start.Value)));
            }
        }
    }

    private Piece AddLines(ReadOnlySpan<byte> lines)
    {
        var piece = new Piece(position, lines.Length, long.MaxValue, long.MinValue);
        foreach (Range range in lines.Split((byte)'\n'))
        {
            MetricParser line = table.Line;
            if (!line.Parse(lines[range])) continue;
            long offset = position + range.Start.Value;
            if (line.FirstReplacedStep <= previous && resumes.Add(offset, line.FirstReplacedStep)) hasAbandonedSteps = true;
            previous = line.Step;
            long end = Math.Min(line.Step, resumes.LastKeptStep(offset));
            table.Add(0, end);
            if (line.FirstStep > end) continue;
            piece = piece with { First = Math.Min(piece.First, line.FirstStep), Last = Math.Max(piece.Last, end) };
        }

        return piece;
    }

    // Buckets cannot give back a step, so the file is read a second time, now that all its resumes are known.
    private bool RestartIfAbandoned()
    {
        if (!hasAbandonedSteps) return false;
        Restart();
        return true;
    }

    // Another run in the folder may have written more than this one by the time somebody looks again.
    private bool HasSameBeginning(SafeFileHandle file)
    {
        Span<byte> now = stackalloc byte[beginning.Length];
        return now[..RandomAccess.Read(file, now, 0)].SequenceEqual(beginning);
    }

    private void Restart()
    {
        table = new(() => new MetricSeries(detail));
        pieces.Clear();
        (position, first, last, previous, beginning, hasAbandonedSteps) = (0, long.MaxValue, 0, -1, [], false);
    }

    private SafeFileHandle Open() => File.OpenHandle(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);

    /// <summary>Whole lines of the file.</summary>
    private readonly record struct Piece(long Offset, int Length, long First, long Last);
}
