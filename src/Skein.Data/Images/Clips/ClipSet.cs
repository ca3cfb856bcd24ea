using System.Collections.Concurrent;
using Skein.Data.Prediction;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images.Clips;

/// <summary>The clips that a predictor was given, and their frames as a model's input. Ranks take whole clips.</summary>
/// <remarks>
/// Boxes are in the stored pixels of the upright frame. If the resolution changes, the intervals of <c>--fps</c> start over. Drawing a clip
/// needs a single process.
/// </remarks>
internal sealed class ClipSet
{
    /// <summary>The longest wait for ffmpeg to decode or encode one frame.</summary>
    public static readonly TimeSpan FrameTimeout = TimeSpan.FromMinutes(5);

    private readonly string[] files;
    private readonly PredictionOptions options;
    private readonly List<string> damaged = [];

    private ClipSet(string[] files, PredictionOptions options)
    {
        this.files = files;
        this.options = options;
    }

    /// <summary>The columns that identify a frame in the output.</summary>
    public static IReadOnlyList<ColumnSpec> Columns { get; } =
        [new("path", ColumnKind.Text), new("frame", ColumnKind.WholeNumber), new("seconds", ColumnKind.Number)];

    public IReadOnlyList<string> Files => files;

    /// <summary>Opens the clips that <see cref="ClipListing"/> finds. Returns null for other data. Collective.</summary>
    /// <exception cref="ArgumentException">An option does not suit the data.</exception>
    public static ClipSet? Find(string data, PredictionOptions options)
    {
        ReadingGroup group = options.Group;
        string[] files = group.Together(() => ClipListing.List(data, options));
        if (group.Total(files.Length) == 0)
        {
            if (options.FramesPerSecond is null) return null;
            throw new ArgumentException($"--fps needs a clip or a folder of clips, but the data is {data}");
        }

        if (options.FramesPerSecond is not (null or (> 0 and < double.PositiveInfinity)))
        {
            throw new ArgumentException($"--fps is {options.FramesPerSecond}: use a number above 0");
        }

        if (group.HasLocalData) throw new ArgumentException("--local-data does not apply to clips: give every host all of them");
        group.CheckSame(data, Plural.Count(files.Length, "clip"));
        if (files.Length < group.Size)
        {
            options.Notify(NoticeCode.UnusedOption, $"each clip is read by one rank, so only {files.Length} of {group.Size} have work");
        }

        return new(files, options);
    }

    /// <summary>Returns the values of <see cref="Columns"/>.</summary>
    public static Column[] Describe(ClipFrame[] rows) =>
    [
        Column.FromTexts(Columns[0].Name, Array.ConvertAll(rows, static row => row.Path)),
        Column.FromIntegers(Columns[1].Name, Array.ConvertAll(rows, static row => (long?)row.Index)),
        Column.FromNumbers(Columns[2].Name, Array.ConvertAll(rows, static row => row.Time.TotalSeconds)),
    ];

    /// <summary>Converts a frame to a model's input, whose sides a detector may swap.</summary>
    public static void Fit(DecodedFrame frame, ImageShape shape, Span<byte> pixels) =>
        shape.Canvas.Orient(frame.Format.Size).Draw(frame.Pixels, frame.Format.Size, shape.Range, pixels);

    /// <summary>Decodes this rank's clips, and returns the work for each batch of frames.</summary>
    /// <param name="shape">The model's input.</param>
    /// <param name="size">The most frames of a batch. No batch spans two clips, so the results do not depend on the ranks.</param>
    /// <param name="run">Takes the frames and their pixels [n, height, width, channels], which are reused afterwards.</param>
    public IEnumerable<Func<T>> ReadBatches<T>(ImageShape shape, int size, Func<ClipFrame[], byte[], T> run)
    {
        ConcurrentQueue<byte[]> buffers = [];
        List<ClipFrame> frames = [];
        var pixels = new byte[size * shape.Length];
        foreach (string file in options.Group.ShareOf(files))
        {
            foreach (DecodedFrame frame in ReadFrames(file))
            {
                Fit(frame, shape, pixels.AsSpan(frames.Count * shape.Length, shape.Length));
                frames.Add(new(file, frame.Index, frame.Time, frame.Format));
                if (frames.Count == size) yield return TakeBatch();
            }

            if (frames.Count > 0) yield return TakeBatch();
        }

        Func<T> TakeBatch()
        {
            ClipFrame[] batch = [.. frames];
            byte[] filled = pixels;
            frames.Clear();
            pixels = buffers.TryDequeue(out byte[]? free) ? free : new byte[filled.Length];
            return () =>
            {
                T result = run(batch, batch.Length == size ? filled : filled[..(batch.Length * shape.Length)]);
                buffers.Enqueue(filled);
                return result;
            };
        }
    }

    /// <summary>Decodes one clip. A frame's pixels are valid until the next is requested.</summary>
    public IEnumerable<DecodedFrame> ReadFrames(string file)
    {
        using var decoder = new VideoDecoder(new FileInput(file), options.FramesPerSecond, FrameTimeout, options.CancellationToken);
        while (ReadChecked(decoder) is { } frame)
        {
            yield return frame;
            decoder.Recycle(frame);
        }
    }

    /// <summary>Reports the damage that was passed over, after the last frame. Collective.</summary>
    public void Conclude()
    {
        foreach (string damage in options.Group.AllGather(damaged.ToArray()).SelectMany(static ofRank => ofRank))
        {
            options.Notify(NoticeCode.BadRows, damage);
        }
    }

    // Damage fails the job when it is found, not at the end of a long clip.
    private DecodedFrame? ReadChecked(VideoDecoder decoder)
    {
        bool skipsBad = options.Table.SkipBadRows;
        DecodedFrame? frame;
        try
        {
            frame = decoder.Read();
        }
        catch (InvalidDataException error) when (skipsBad && files.Length > 1)
        {
            damaged.Add($"skipped a file: {error.Message}");
            return null;
        }

        if (decoder.Damage is not { } damage) return frame;
        if (!skipsBad) throw new InvalidDataException($"{damage}: pass --skip-bad-rows to use its readable frames");
        if (frame is null) damaged.Add($"{damage}, so only its readable frames were used");
        return frame;
    }
}

/// <summary>A <see cref="DecodedFrame"/> without its pixels, and its clip.</summary>
internal readonly record struct ClipFrame(string Path, long Index, TimeSpan Time, FrameFormat Format);
