using System.Text.Json;
using Skein.Core.Chaos;
using Skein.Core.Files;

namespace Skein.Hosting.Observability.Traces;

/// <summary>Merges the traces of all ranks into one timeline in Chrome's trace format, which Perfetto also reads.</summary>
/// <remarks>
/// Clocks are aligned by collectives, and the trace's summary reports the remaining error. An arrow between ranks is drawn only where the
/// order of events is certain.
/// </remarks>
internal static class ChromeTrace
{
    /// <summary>The file's name in the run's folder.</summary>
    public const string FileName = RunFiles.Trace;

    /// <summary>Writes the merged trace to the run directory, replacing any previous one.</summary>
    /// <param name="directory">The run's folder, with <c>rank-N.trace</c>.</param>
    /// <returns>Its path.</returns>
    /// <exception cref="InvalidDataException">No rank has left a trace.</exception>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static string Write(string directory)
    {
        RankTrace[] traces = [.. RankTrace.ReadAll(directory).Where(static trace => trace.Events.Count > 0)];
        if (traces.Length == 0)
        {
            throw new InvalidDataException($"{directory} has no trace (rank-N.trace): start the run with --trace");
        }

        string path = Path.Combine(directory, FileName);
        DurableFile.Write(path, file =>
        {
            using var json = new Utf8JsonWriter(file, new JsonWriterOptions { SkipValidation = true });
            new Writer(json, traces).Write(directory);
        });
        return path;
    }

    private sealed class Writer(Utf8JsonWriter json, RankTrace[] traces)
    {
        private const int PiecesInMemory = 1 << 16;

        private readonly RankClock[] clocks = RankClock.Of(traces);
        private readonly long start = traces[0].Events.Min(static part => part.Began);
        private readonly Dictionary<(int Process, string Thread), int> threads = [];

        public void Write(string directory)
        {
            ArrivalOrder[] orders = [.. ArrivalOrder.Find(traces, clocks)];
            json.WriteStartObject();
            json.WriteString("displayTimeUnit", "ms");
            json.WriteStartArray("traceEvents");
            for (int process = 0; process < traces.Length; process++) WriteProcess(process);
            Dictionary<(int Process, TraceEvent Call), ArrivalOrder> late = orders.DistinctBy(static order => (order.Last, order.LastCall))
                .ToDictionary(static order => (order.Last, order.LastCall));
            foreach (Mark mark in Marks(orders, [.. FaultsIn(Path.Combine(directory, FaultPlan.LogName))]))
            {
                if (mark.Fault is { } fault) WriteFault(mark.Time, fault);
                else if (mark.Arrow is { } arrow) WriteArrow(mark, orders[arrow], arrow + 1);
                else WriteEvent(mark, late.GetValueOrDefault((mark.Process, traces[mark.Process].Events[mark.Index])));
                if (json.BytesPending > PiecesInMemory) json.Flush();
            }

            json.WriteEndArray();
            json.WriteEndObject();
        }

        /// <summary>All that is in the picture in order of time, and what lies within something else after it.</summary>
        private Mark[] Marks(ArrivalOrder[] orders, (long Time, string Name, int Rank)[] faults)
        {
            Mark[] marks =
            [
                .. traces.SelectMany((trace, process) => trace.Events.Select((part, index) =>
                {
                    double began = Time(process, part.Began);
                    return new Mark(began, Math.Round(Time(process, part.Ended) - began, 3), process, index);
                })),
                .. orders.SelectMany((order, arrow) => (Mark[])
                [
                    new(Time(order.First, order.FirstCall.Began), -1, order.First, 0) { Arrow = arrow },
                    new(Time(order.Last, order.LastCall.Began), -1, order.Last, 1) { Arrow = arrow },
                ]),
                .. faults.Select(fault =>
                    new Mark(Math.Round((fault.Time - start) / 1e3, 3), -1, 0, 0) { Fault = (fault.Name, fault.Rank) }),
            ];
            Array.Sort(marks, static (one, other) =>
                one.Time != other.Time ? one.Time.CompareTo(other.Time) : other.Length.CompareTo(one.Length));
            return marks;
        }

        private void WriteProcess(int process)
        {
            Begin("M", "process_name", traces[process].Rank);
            json.WriteStartObject("args");
            json.WriteString("name", $"rank {traces[process].Rank} on {traces[process].Host}{ClockOf(process)}");
            json.WriteEndObject();
            json.WriteEndObject();
        }

        private string ClockOf(int process)
        {
            if (process == 0) return "";
            if (!clocks[process].IsKnown) return ", clock offset unknown";
            (double min, double max) = clocks[process].OffsetAt(traces[process].Events[^1].Ended);
            return string.Create(CultureInfo.InvariantCulture, $", clock known to {(max - min) / 1e3:0.0} µs");
        }

        private void WriteEvent(in Mark mark, ArrivalOrder? late)
        {
            TraceEvent part = traces[mark.Process].Events[mark.Index];
            int rank = traces[mark.Process].Rank;
            if (part.Kind == TraceKind.Counter)
            {
                Begin("C", part.Name, rank);
                json.WriteNumber("ts", mark.Time);
                json.WriteStartObject("args");
                json.WriteNumber("value", part.Number);
                json.WriteEndObject();
                json.WriteEndObject();
                return;
            }

            int thread = ThreadOf(mark.Process, part.Thread);
            Begin("X", part.Name, rank);
            json.WriteNumber("tid", thread);
            json.WriteString("cat", part.Kind.ToString().ToLowerInvariant());
            json.WriteNumber("ts", mark.Time);
            json.WriteNumber("dur", mark.Length);
            if (part.Kind == TraceKind.Chunk)
            {
                json.WriteStartObject("args");
                json.WriteNumber("from", part.Number);
                json.WriteNumber("bytes", part.Bytes);
                json.WriteEndObject();
            }
            else if (part.Kind == TraceKind.Step || part.Group is not null)
            {
                json.WriteStartObject("args");
                json.WriteNumber("number", part.Number);
                if (part.Group is { } group)
                {
                    json.WriteString("group", group.Name);
                    json.WriteNumber("bytes", part.Bytes);
                }

                if (late is not null) json.WriteString("came_last", Bound(late));
                json.WriteEndObject();
            }

            json.WriteEndObject();
        }

        private string Bound(ArrivalOrder order) => string.Create(
            CultureInfo.InvariantCulture,
            $"{order.Min / 1e3:0.0} to {order.Max / 1e3:0.0} µs after rank {traces[order.First].Rank}");

        private void WriteArrow(in Mark mark, ArrivalOrder order, int number)
        {
            bool isEnd = mark.Index == 1;
            int thread = ThreadOf(mark.Process, (isEnd ? order.LastCall : order.FirstCall).Thread);
            Begin(isEnd ? "f" : "s", $"before: rank {traces[order.Last].Rank} came {Bound(order)}", traces[mark.Process].Rank);
            json.WriteNumber("tid", thread);
            json.WriteString("cat", "order");
            json.WriteNumber("id", number);
            json.WriteNumber("ts", mark.Time);
            if (isEnd) json.WriteString("bp", "e");
            json.WriteEndObject();
        }

        private static IEnumerable<(long Time, string Name, int Rank)> FaultsIn(string path)
        {
            if (!File.Exists(path)) yield break;
            foreach (string line in BoundedFile.ReadLines(path))
            {
                using var document = JsonDocument.Parse(line);
                JsonElement fault = document.RootElement;
                long time = (fault.GetProperty("time").GetDateTime().ToUniversalTime() - DateTime.UnixEpoch).Ticks
                    * TimeSpan.NanosecondsPerTick;
                yield return (time, fault.GetProperty("fault").GetString()!, fault.GetProperty("rank").GetInt32());
            }
        }

        private void WriteFault(double time, (string Name, int Rank) fault)
        {
            Begin("i", $"fault: {fault.Name}", fault.Rank);
            json.WriteString("s", "p");
            json.WriteNumber("ts", time);
            json.WriteEndObject();
        }

        private int ThreadOf(int process, string name)
        {
            if (threads.TryGetValue((process, name), out int number)) return number;
            threads.Add((process, name), number = threads.Count + 1);
            Begin("M", "thread_name", traces[process].Rank);
            json.WriteNumber("tid", number);
            json.WriteStartObject("args");
            json.WriteString("name", name);
            json.WriteEndObject();
            json.WriteEndObject();
            return number;
        }

        private void Begin(string phase, string name, int rank)
        {
            json.WriteStartObject();
            json.WriteString("ph", phase);
            json.WriteString("name", name);
            json.WriteNumber("pid", rank);
        }

        // In microseconds, as the format has it.
        private double Time(int process, long time) => Math.Round((clocks[process].ToFirst(time) - start) / 1e3, 3);
    }

    /// <summary>Something in the picture.</summary>
    /// <param name="Time">In microseconds, as the format has it.</param>
    /// <param name="Length">Likewise; -1 for what has none, which belongs to what begins with it.</param>
    /// <param name="Process">Whose.</param>
    /// <param name="Index">Of its event; for an arrow, 0 where it begins and 1 where it ends.</param>
    private readonly record struct Mark(double Time, double Length, int Process, int Index)
    {
        public int? Arrow { get; init; }
        public (string Name, int Rank)? Fault { get; init; }
    }
}
