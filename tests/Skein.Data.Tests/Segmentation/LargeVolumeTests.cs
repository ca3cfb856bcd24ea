using System.Runtime.InteropServices;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Segmentation;
using Skein.Data.Tests.Images;
using Skein.Preprocessing.Images;

namespace Skein.Data.Tests.Segmentation;

public sealed class LargeVolumeTests : IDisposable
{
    private const int Side = 128, HeaderBytes = 352;

    private static readonly ImageTask Latest = new() { Rules = DataRuleSet.Latest };

    private readonly ScanFolder folder = new();

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public void A_resume_and_an_export_read_no_voxel_until_a_file_changes()
    {
        foreach ((int number, string side) in ((string[])["train", "val"]).Index())
        {
            folder.Save($"{side}/images/0.nii", Encode(CreateValues(number)));
            folder.Save($"{side}/masks/0.nii", Encode([.. CreateValues(number).Select(static value => (short)(value > 900 ? 1 : 0))]));
        }

        (SegmenterSpec spec, byte[] first) = Read(initial: null);
        foreach (string file in Directory.GetFiles(folder.Root, "*.nii", SearchOption.AllDirectories))
        {
            DateTime written = File.GetLastWriteTimeUtc(file);
            File.WriteAllBytes(file, Encode(new short[Side * Side * Side]));
            File.SetLastWriteTimeUtc(file, written);
        }

        Assert.Equal(first, Read(initial: null).Slices);
        Assert.Equal(first, Read(spec).Slices);
        File.SetLastWriteTimeUtc($"{folder.Root}/val/masks/0.nii", DateTime.UnixEpoch);
        Assert.NotEqual(first, Read(spec).Slices);
    }

    [Fact]
    public void Counted_percentiles_are_those_of_the_sorted_values()
    {
        short[] values = CreateValues(1);
        PercentileSearch found = ScanFolder.ToEntry(Encode(values)).OpenVolume().FindPercentiles(25, 75);
        Array.Sort(values);
        Assert.Equal([values[values.Length / 4], values[^(1 + (values.Length / 4))], values[^1]], [found[0], found[1], found.Maximum]);
    }

    [Fact]
    [Trait("Kind", "Numeric")]
    public void Vectors_are_mapped_like_single_values()
    {
        float[] values = [float.NaN, float.PositiveInfinity, float.NegativeInfinity, .. Enumerable.Range(-200, 500)];
        var range = new PixelRange(-160, 240);
        Assert.Equal(values.Select(value => range.ToPixels([value])[0]), range.ToPixels(values));
    }

    [Theory]
    [InlineData(40, 2)]
    [InlineData(500, 1)]
    public void Open_volumes_stay_within_the_budget(long bytes, int max)
    {
        var budget = new VolumeBudget(capacity: 100);
        using var release = new ManualResetEventSlim();
        int opened = 0;
        Thread[] threads = [.. Enumerable.Range(0, 16).Select(_ => new Thread(() => budget.Run(bytes, Hold)))];
        foreach (Thread thread in threads) thread.Start();

        SpinWait.SpinUntil(() => Volatile.Read(ref opened) >= max && threads.All(IsWaiting), TimeSpan.FromMinutes(1));
        int together = opened;
        release.Set();

        Assert.All(threads, static thread => Assert.True(thread.Join(TimeSpan.FromMinutes(1))));
        Assert.Equal((max, 16), (together, opened));

        static bool IsWaiting(Thread thread) => thread.ThreadState.HasFlag(ThreadState.WaitSleepJoin);

        bool Hold()
        {
            Interlocked.Increment(ref opened);
            return release.WaitHandle.WaitOne(TimeSpan.FromMinutes(2));
        }
    }

    [Fact]
    public void A_stalled_wait_fails_and_leaves_the_whole_budget()
    {
        var budget = new VolumeBudget(capacity: 100) { StallTimeout = TimeSpan.Zero };

        Assert.Throws<IOException>(() => budget.Run(60, () => budget.Run(41, static () => true)));
        Assert.True(budget.Run(60, () => budget.Run(40, static () => true)));
    }

    [Fact]
    public void A_long_pass_reports_its_progress()
    {
        var time = new ManualClock();
        List<string> lines = [];
        var progress = new ImageProgress(lines.Add, static done => $"{done}", time);
        for (int image = 0; image < 7; image++) progress.Count(() => time.Seconds += 2);
        Assert.Equal(["3", "6"], lines);
    }

    private static short[] CreateValues(int number) =>
        [.. Enumerable.Range(0, Side * Side * Side).Select(at => (short)((at % (2000 + number)) - 1000))];

    private static byte[] Encode(short[] values)
    {
        byte[] file = [.. new byte[HeaderBytes], .. MemoryMarshal.AsBytes(values.AsSpan())];
        Write(0, 348);
        Write(40, 3, Side, Side, Side);
        Write(70, 4, 16);
        Write(252, 1);
        "n+1"u8.CopyTo(file.AsSpan(344));
        return file;

        void Write(int offset, params ReadOnlySpan<short> numbers) => MemoryMarshal.AsBytes(numbers).CopyTo(file.AsSpan(offset));
    }

    private (SegmenterSpec Spec, byte[] Slices) Read(SegmenterSpec? initial)
    {
        var data = PreparedSegmentation.Open(folder.Root, Latest, initial);
        using var store = new SliceStore([.. data.Sides.Training, .. data.Scored], data.Spec);
        return (data.Spec, [.. ReadSlice(0), .. ReadSlice(1)]);

        byte[] ReadSlice(int image)
        {
            var pixels = new byte[store.MeasureStack(image).Length];
            var mask = new byte[store.MeasureMask(image).Length];
            store.Read(image, 5, pixels, mask);
            return [.. pixels, .. mask];
        }
    }

    private sealed class ManualClock : TimeProvider
    {
        public long Seconds { get; set; }

        public override long TimestampFrequency => 1;

        public override long GetTimestamp() => Seconds;
    }
}
