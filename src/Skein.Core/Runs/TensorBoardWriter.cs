using System.Buffers.Binary;
using System.Numerics;
using Google.Protobuf;
using Google.Protobuf.WellKnownTypes;
using Skein.Core.Files;
using Skein.Core.Numerics;
using Skein.Core.Runs.Events;

namespace Skein.Core.Runs;

/// <summary>
/// Writes a TensorBoard event file with scalars, histograms, text, images and hyperparameters, like PyTorch's <c>SummaryWriter</c>. Events
/// are buffered, and flushed every second and on disposal. Not thread-safe.
/// </summary>
internal sealed class TensorBoardWriter : IDisposable
{
    // "Masked": a checksum of what contains checksums would else be a weak one.
    private const uint MaskDelta = 0xA282EAD8;
    private const int StringType = 7;
    private const int SessionStart = 1;

    // Encoded together, they cost a fraction: a step of a training leaves none of that code in the processor's caches.
    private const int ScalarsAtOnce = 64;
    private const int BufferBytes = 64 << 10;
    private static readonly TimeSpan FlushInterval = TimeSpan.FromSeconds(1);

    private readonly Stream file;
    private readonly Lock gate = new();
    private readonly TaskCompletionSource disposed = new();
    private readonly Queue<(DateTime Time, long Step, (string Tag, double Value)[] Values)> scalars = new(ScalarsAtOnce);
    private byte[] record = new byte[1024];

    /// <summary>Creates a new event file in a folder. Existing event files are kept.</summary>
    /// <param name="directory">The local folder, created if needed. TensorBoard shows each folder as one run.</param>
    /// <exception cref="IOException">The file cannot be written.</exception>
    /// <exception cref="ArgumentException">The folder is a URL.</exception>
    public TensorBoardWriter(string directory) : this(CreateFile(directory, BufferBytes)) { }

    private TensorBoardWriter(Stream file)
    {
        this.file = file;
        Write(new Event { WallTime = Seconds, FileVersion = "brain.Event:2" });
        // A timer would wake a thread of the pool each time, which then spins on a core that trains.
        new Thread(KeepFlushing) { IsBackground = true, Name = "skein events" }.Start();
    }

    private static double Seconds => SecondsOf(DateTime.UtcNow);

    /// <summary>Logs one value for each of several scalar tags.</summary>
    /// <param name="step">The global step, from 0.</param>
    /// <param name="values">The tags and their values. A <c>/</c> in a tag groups charts.</param>
    public void AddScalars(long step, params ReadOnlySpan<(string Tag, double Value)> values)
    {
        foreach ((string tag, _) in values) ArgumentNullException.ThrowIfNull(tag, nameof(values));
        lock (gate)
        {
            scalars.Enqueue((DateTime.UtcNow, step, values.ToArray()));
            if (scalars.Count >= ScalarsAtOnce) WriteScalars();
        }
    }

    /// <summary>
    /// Makes TensorBoard discard the earlier events from <paramref name="step"/> on, like <c>purge_step</c> in PyTorch. Call it when a run
    /// resumes.
    /// </summary>
    public void Purge(long step)
    {
        lock (gate)
        {
            WriteScalars();
            var start = new Event { WallTime = Seconds, Step = step, SessionLog = new SessionLog { Status = SessionStart } };
            // TensorBoard ignores the first start event of a run.
            Write(start);
            Write(start);
        }
    }

    /// <summary>Logs text, which TensorBoard renders as Markdown.</summary>
    public void AddText(long step, string tag, string text) => Write(step, new Summary.Types.Value
    {
        Tag = tag,
        Metadata = Plugin("text", ByteString.Empty),
        Tensor = new Tensor
        {
            Dtype = StringType,
            TensorShape = new Tensor.Types.Shape { Dim = { new Tensor.Types.Dimension { Size = 1 } } },
            StringVal = { ByteString.CopyFromUtf8(text) },
        },
    });

    /// <summary>Logs the run's hyperparameters, which TensorBoard's HParams tab compares across runs.</summary>
    /// <param name="settings">Numbers, strings and booleans by name. Values of other types are ignored.</param>
    public void AddHyperparameters(IEnumerable<KeyValuePair<string, object?>> settings)
    {
        var session = new Hyperparameters.Types.Session { StartTimeSecs = Seconds };
        foreach ((string name, object? value) in settings)
        {
            Value? known = value switch
            {
                string text => Value.ForString(text),
                bool truth => Value.ForBool(truth),
                int or long or float or double => Value.ForNumber(Convert.ToDouble(value, CultureInfo.InvariantCulture)),
                _ => null,
            };
            if (known is not null) session.Hparams.Add(name, known);
        }

        ByteString content = new Hyperparameters { SessionStartInfo = session }.ToByteString();
        Write(0, new Summary.Types.Value { Tag = "_hparams_/session_start_info", Metadata = Plugin("hparams", content) });
    }

    /// <summary>Writes the buffered events to the file.</summary>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public void Flush()
    {
        lock (gate)
        {
            WriteScalars();
            file.Flush();
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        disposed.TrySetResult();
        lock (gate)
        {
            using (file) WriteScalars();
        }
    }

    /// <summary>Creates a writer that warns instead of throwing when its file cannot be written.</summary>
    internal static TensorBoardWriter CreateForRun(string directory) =>
        new(new RecordStream(() => CreateFile(directory, bufferBytes: 0)) { BufferBytes = BufferBytes });

    private static FileStream CreateFile(string directory, int bufferBytes)
    {
        Directory.CreateDirectory(LocalPath.Checked(directory));
        string name = string.Create(
            CultureInfo.InvariantCulture,
            $"{RunFiles.EventsPrefix}{Seconds:F0}.{System.Environment.MachineName}.{System.Environment.ProcessId}");
        // Two writers of one process must not share a file. TensorBoard reads the files in the order of their names.
        string path = Path.Combine(directory, name);
        for (int again = 1; File.Exists(path); again++) path = Path.Combine(directory, $"{name}.{again:D4}");
        return new FileStream(path, FileMode.Append, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete, bufferBytes);
    }

    private void KeepFlushing()
    {
        while (!disposed.Task.Wait(FlushInterval)) TryFlush();
    }

    private void TryFlush()
    {
        try
        {
            Flush();
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The events stay in the buffer, so that whoever fills or disposes it hears of a full disk.
        }
    }

    private static double SecondsOf(DateTime time) => (time - DateTime.UnixEpoch).TotalSeconds;

    private static Metadata Plugin(string name, ByteString content) =>
        new() { PluginData = new Metadata.Types.Plugin { PluginName = name, Content = content } };

    private void Write(long step, Summary.Types.Value value)
    {
        lock (gate)
        {
            WriteScalars();
            Write(new Event { WallTime = Seconds, Step = step, Summary = new Summary { Value = { value } } });
        }
    }

    private void WriteScalars()
    {
        for (; scalars.TryPeek(out var next); scalars.Dequeue())
        {
            var values = next.Values.Select(static one => new Summary.Types.Value { Tag = one.Tag, SimpleValue = (float)one.Value });
            Write(new Event { WallTime = SecondsOf(next.Time), Step = next.Step, Summary = new Summary { Value = { values } } });
        }
    }

    // A record is its length, that one's checksum, the event, and its checksum.
    private void Write(Event happened)
    {
        int length = happened.CalculateSize(), whole = length + 16;
        if (record.Length < whole) record = new byte[2 * whole];
        Span<byte> bytes = record.AsSpan(0, whole);
        BinaryPrimitives.WriteInt64LittleEndian(bytes, length);
        BinaryPrimitives.WriteUInt32LittleEndian(bytes[8..], Checksum(bytes[..8]));
        happened.WriteTo(bytes.Slice(12, length));
        BinaryPrimitives.WriteUInt32LittleEndian(bytes[(12 + length)..], Checksum(bytes.Slice(12, length)));
        file.Write(bytes);
    }

    private static uint Checksum(ReadOnlySpan<byte> bytes) => BitOperations.RotateRight(Crc32C.Of(bytes), 15) + MaskDelta;
}
