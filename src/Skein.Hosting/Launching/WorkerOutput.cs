using System.Text;
using Skein.Core;
using Skein.Core.Runs;

namespace Skein.Hosting.Launching;

/// <summary>
/// Carries one process's two output streams to the console and to its log, and remembers its last lines.
/// </summary>
internal sealed class WorkerOutput : IDisposable
{
    private const int RememberedLines = 20;

    private static readonly Lock Console = new();
    private static readonly Stream StandardOutput = System.Console.OpenStandardOutput();
    private static readonly Stream StandardError = System.Console.OpenStandardError();

    private readonly Lock gate = new();
    private readonly Queue<string> lastLines = new();
    private readonly string label;
    private readonly RecordStream? log;
    private readonly Action<string>? show;
    private readonly byte[] prefix;
    private readonly bool showLines;
    private readonly bool showRaw;
    private readonly bool showNew;
    private static byte[] lastShown = [];

    /// <param name="label">What its lines are shown behind.</param>
    /// <param name="logName">Its log, in the run directory.</param>
    /// <param name="leads">Whether it is the one whose output is shown where only one's is.</param>
    /// <param name="options">What is shown, and where logs go.</param>
    /// <param name="append">Whether its log goes on that of a process before it.</param>
    public WorkerOutput(string label, string logName, bool leads, LaunchOptions options, bool append = false)
    {
        (this.label, show) = (label, options.Show);
        // Any process may become rank 0 there, which is the only one that says more than its error.
        showNew = options is { Output: LaunchOutput.RankZero, Elastic: not null };
        bool showsLeader = options.Output == LaunchOutput.RankZero && leads && !showNew;
        showRaw = showsLeader && show is null;
        showLines = options.Output == LaunchOutput.Prefixed || (showsLeader && show is not null);
        prefix = Encoding.UTF8.GetBytes(showsLeader ? "" : $"[{label}] ");
        if (options.RunDirectory is not { } directory) return;
        FileMode mode = append || options.Resumes ? FileMode.Append : FileMode.Create;
        log = new RecordStream(() => OpenLog(directory, logName, mode), WarnOfLog);
        if (!append && log.Length > 0) Log(Encoding.UTF8.GetBytes($"{RunFiles.ResumeMark}{TimeProvider.System.GetUtcNow():u} ---"));
    }

    /// <summary>The last lines of both streams, in the order in which they came.</summary>
    public IReadOnlyList<string> LastLines
    {
        get
        {
            lock (gate) return [.. lastLines];
        }
    }

    /// <summary>Carries both streams until their ends; ends when the program and all that inherited its streams have closed them.</summary>
    public Task CarryAsync(Stream output, Stream error) =>
        Task.WhenAll(CarryOneAsync(output, StandardOutput), CarryOneAsync(error, StandardError));

    public void Dispose() => log?.Dispose();

    private async Task CarryOneAsync(Stream source, Stream destination)
    {
        var splitter = new LineSplitter();
        var buffer = new byte[16 * 1024];
        int count;
        while ((count = await ReadAsync(source, buffer).ConfigureAwait(false)) > 0)
        {
            var bytes = buffer.AsMemory(0, count);
            // A progress bar rewrites its line and never ends it, so the raw form is not held back for line ends.
            if (showRaw) Show(destination, bytes.Span);
            splitter.Append(bytes.Span, line => Keep(line, destination));
        }

        splitter.Flush(line => Keep(line, destination));
    }

    private static async Task<int> ReadAsync(Stream source, byte[] buffer)
    {
        try
        {
            return await source.ReadAsync(buffer).ConfigureAwait(false);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException or OperationCanceledException)
        {
            return 0;
        }
    }

    private void Keep(ReadOnlyMemory<byte> line, Stream destination)
    {
        string text = Encoding.UTF8.GetString(line.Span);
        // Logs are for people.
        string? untagged = OutputLine.Parse(text)?.ToString();
        lock (gate)
        {
            lastLines.Enqueue(untagged ?? text);
            if (lastLines.Count > RememberedLines) lastLines.Dequeue();
            Log(untagged is null ? line.Span : Encoding.UTF8.GetBytes(untagged));
        }

        if (showLines) ShowLine(destination, [.. prefix, .. line.Span]);
        if (!showNew) return;
        lock (Console)
        {
            if (line.Span.SequenceEqual(lastShown)) return;
            lastShown = line.ToArray();
            ShowLine(destination, lastShown);
        }
    }

    private void ShowLine(Stream destination, byte[] line)
    {
        if (show is null) Show(destination, [.. line, (byte)'\n']);
        else show(Encoding.UTF8.GetString(line));
    }

    private static FileStream OpenLog(string directory, string name, FileMode mode)
    {
        Directory.CreateDirectory(directory);
        return new FileStream(Path.Combine(directory, name), mode, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
    }

    private void Log(ReadOnlySpan<byte> line) => log?.Write([.. line, (byte)'\n']);

    private void WarnOfLog(Exception error) =>
        ShowLine(StandardError, Encoding.UTF8.GetBytes($"skein: the log of [{label}] may have a gap: {error.Message}; the job continues"));

    private static void Show(Stream destination, ReadOnlySpan<byte> bytes)
    {
        lock (Console)
        {
            try
            {
                destination.Write(bytes);
                destination.Flush();
            }
            catch (IOException)
            {
                // Nobody reads the launcher's output any more (as in `skein launch … | head`); the job goes on.
            }
        }
    }
}
