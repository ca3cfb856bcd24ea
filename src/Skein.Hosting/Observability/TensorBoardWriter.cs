using System.Buffers.Binary;
using System.Globalization;
using System.Numerics;
using Google.Protobuf;
using Google.Protobuf.WellKnownTypes;
using Skein.Hosting.Observability.Events;

namespace Skein.Hosting.Observability;

/// <summary>
/// Writes an event file for TensorBoard: scalars, histograms, texts, images and hyper-parameters. Events are in the file a second later,
/// or when this is disposed: a write for each would take longer than all else about it. Not thread-safe.
/// </summary>
public sealed class TensorBoardWriter : IDisposable
{
    // "Masked": a checksum of what contains checksums would else be a weak one.
    private const uint MaskDelta = 0xA282EAD8;
    private const int StringType = 7;
    private const double FirstBucket = 1e-12;
    private const double BucketGrowth = 1.1;

    // Encoded together, they cost a fraction: a step of a training leaves none of that code in the processor's caches.
    private const int ScalarsAtOnce = 64;
    private const int BufferBytes = 64 << 10;
    private static readonly TimeSpan FlushInterval = TimeSpan.FromSeconds(1);

    private readonly FileStream file;
    private readonly Lock gate = new();
    private readonly TaskCompletionSource disposed = new();
    private readonly Queue<(DateTime Time, long Step, (string Tag, double Value)[] Values)> scalars = new(ScalarsAtOnce);
    private byte[] record = new byte[1024];

    /// <summary>Begins a file in a folder, beside those that are there.</summary>
    /// <param name="directory">The folder, which TensorBoard takes for a run.</param>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public TensorBoardWriter(string directory)
    {
        Directory.CreateDirectory(directory);
        string name = string.Create(
            CultureInfo.InvariantCulture,
            $"events.out.tfevents.{Seconds:F0}.{System.Environment.MachineName}.{System.Environment.ProcessId}");
        file = new FileStream(Path.Combine(directory, name), FileMode.Append, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete,
            BufferBytes);
        Write(new Event { WallTime = Seconds, FileVersion = "brain.Event:2" });
        // A timer would wake a thread of the pool each time, which then spins on a core that trains.
        new Thread(KeepFlushing) { IsBackground = true, Name = "skein events" }.Start();
    }

    private static double Seconds => SecondsOf(DateTime.UtcNow);

    /// <summary>Adds a number to each of some curves.</summary>
    /// <param name="step">From 0.</param>
    /// <param name="values">The curves' names, in which <c>/</c> makes groups, with the numbers.</param>
    public void AddScalars(long step, params ReadOnlySpan<(string Tag, double Value)> values)
    {
        foreach ((string tag, _) in values) ArgumentNullException.ThrowIfNull(tag, nameof(values));
        lock (gate)
        {
            scalars.Enqueue((DateTime.UtcNow, step, values.ToArray()));
            if (scalars.Count >= ScalarsAtOnce) WriteScalars();
        }
    }

    /// <summary>Adds the distribution of some numbers; those that are not finite are left out.</summary>
    public void AddHistogram(long step, string tag, ReadOnlySpan<float> values)
    {
        var histogram = new Histogram { Min = double.MaxValue, Max = double.MinValue };
        var counts = new SortedDictionary<double, double>();
        foreach (float value in values)
        {
            if (!float.IsFinite(value)) continue;
            histogram.Min = Math.Min(histogram.Min, value);
            histogram.Max = Math.Max(histogram.Max, value);
            histogram.Num++;
            histogram.Sum += value;
            histogram.SumSquares += (double)value * value;
            double limit = LimitOf(value);
            counts[limit] = counts.GetValueOrDefault(limit) + 1;
        }

        if (histogram.Num == 0) return;
        foreach ((double limit, double count) in counts)
        {
            histogram.BucketLimit.Add(limit);
            histogram.Bucket.Add(count);
        }

        Write(step, new Summary { Value = { new Summary.Types.Value { Tag = tag, Histogram = histogram } } });
    }

    /// <summary>Adds a text, which is shown as Markdown.</summary>
    public void AddText(long step, string tag, string text) => Write(step, new Summary
    {
        Value =
        {
            new Summary.Types.Value
            {
                Tag = tag,
                Metadata = Plugin("text", ByteString.Empty),
                Tensor = new Tensor
                {
                    Dtype = StringType,
                    TensorShape = new Tensor.Types.Shape { Dim = { new Tensor.Types.Dimension { Size = 1 } } },
                    StringVal = { ByteString.CopyFromUtf8(text) },
                },
            },
        },
    });

    /// <summary>Adds a picture.</summary>
    /// <param name="step">From 0.</param>
    /// <param name="tag">Its name.</param>
    /// <param name="png">The file's content.</param>
    /// <param name="width">In pixels.</param>
    /// <param name="height">In pixels.</param>
    public void AddImage(long step, string tag, ReadOnlySpan<byte> png, int width, int height) => Write(step, new Summary
    {
        Value =
        {
            new Summary.Types.Value
            {
                Tag = tag,
                Image = new Summary.Types.Image
                {
                    Width = width,
                    Height = height,
                    Colorspace = 3,
                    EncodedImageString = ByteString.CopyFrom(png),
                },
            },
        },
    });

    /// <summary>Says what the run was started with, by which TensorBoard then compares runs.</summary>
    /// <param name="settings">Numbers, texts and truth values, by name; others are left out.</param>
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
        Write(0, new Summary
        {
            Value = { new Summary.Types.Value { Tag = "_hparams_/session_start_info", Metadata = Plugin("hparams", content) } },
        });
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

    private void KeepFlushing()
    {
        while (!disposed.Task.Wait(FlushInterval)) Flush();
    }

    private void Flush()
    {
        try
        {
            lock (gate)
            {
                WriteScalars();
                file.Flush();
            }
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The events stay in the buffer, so that whoever fills or disposes it hears of a full disk.
        }
    }

    private static double SecondsOf(DateTime time) => (time - DateTime.UnixEpoch).TotalSeconds;

    private static Metadata Plugin(string name, ByteString content) =>
        new() { PluginData = new Metadata.Types.Plugin { PluginName = name, Content = content } };

    // The end of the bucket that a value is in: a tenth more than its beginning.
    private static double LimitOf(double value)
    {
        double size = Math.Abs(value);
        if (size < FirstBucket) return FirstBucket;
        double exponent = Math.Log(size / FirstBucket) / Math.Log(BucketGrowth);
        return value > 0
            ? FirstBucket * Math.Pow(BucketGrowth, Math.Floor(exponent) + 1)
            : -FirstBucket * Math.Pow(BucketGrowth, Math.Ceiling(exponent) - 1);
    }

    private void Write(long step, Summary summary)
    {
        lock (gate)
        {
            WriteScalars();
            Write(new Event { WallTime = Seconds, Step = step, Summary = summary });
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

    private static uint Checksum(ReadOnlySpan<byte> bytes)
    {
        uint sum = uint.MaxValue;
        for (; bytes.Length >= sizeof(ulong); bytes = bytes[sizeof(ulong)..])
        {
            sum = BitOperations.Crc32C(sum, BinaryPrimitives.ReadUInt64LittleEndian(bytes));
        }

        foreach (byte one in bytes) sum = BitOperations.Crc32C(sum, one);
        return BitOperations.RotateRight(~sum, 15) + MaskDelta;
    }
}
