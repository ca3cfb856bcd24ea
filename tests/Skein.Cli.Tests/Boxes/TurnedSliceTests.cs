using System.Globalization;
using System.Numerics;
using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Skein.Data.Detection;
using Skein.Data.Detection.Annotations;
using Skein.Data.Tests.Images;
using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Detectors and classifiers see the same anatomy in all eight orientations of a slice, also in portrait frames.</summary>
public sealed class TurnedSliceTests : IDisposable
{
    private const int Turns = 8, Side = 12;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-turned-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    [Trait("Duration", "Long")]
    public async Task A_detector_of_landscape_slices_finds_the_same_box_in_every_orientation_and_runtime()
    {
        Slice[] slices = [.. from turn in Enumerable.Range(0, Turns) from tall in (bool[])[false, true] select new Slice(201, turn, tall)];
        Annotate("data", Enumerable.Range(0, 96).Select(static number => new Slice(number, number / 2 % Turns)));
        Annotate("new", slices);
        string onnx = await TrainAndExportAsync("--task", "detection", "--image-size", "64", "--epochs", "25");
        using var edge = EdgeDetector.Open(onnx, threads: 1);
        using var file = OnnxModel.Open(onnx, threads: 1);
        using ServiceProvider services = Serve(onnx);
        var served = services.GetRequiredService<ServedModel>();

        Assert.Equal([-1, 32, 64, 3], Assert.Single(file.Inputs).Shape);
        Assert.False(edge.Distorts(64, 32));
        foreach (string model in (string[])[$"{folder}/run", onnx])
        {
            JsonElement score = await NewTaskTests.JsonAsync("evaluate", model, $"{folder}/new");
            Assert.InRange(score.GetProperty("metrics").GetProperty("map_50").GetDouble(), 0.95, 1);
            await NewTaskTests.JsonAsync("predict", model, $"{folder}/new", "--output", $"{folder}/boxes.csv");
            foreach (Slice slice in slices)
            {
                string row = File.ReadLines($"{folder}/boxes.csv").First(line => line.Contains(slice.Name, StringComparison.Ordinal));
                float[] values = [.. row.Split(',')[2..].Select(static cell => float.Parse(cell, CultureInfo.InvariantCulture))];
                DetectedObject found = served.Detect(slice.Draw(), slice.Height, slice.Width, slice.Axes)[0];
                Assert.Equal(slice.Label, found.Label);
                Assert.Equal(values, [found.Score, found.X, found.Y, found.Width, found.Height], static (a, b) => Math.Abs(a - b) < 1e-2);
                Assert.Equal([slice.Corner.X, slice.Corner.Y, Side, Side], values[1..], static (a, b) => Math.Abs(a - b) < 3);
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_exported_classifier_turns_a_slice_by_its_axes()
    {
        foreach (Slice slice in Enumerable.Range(0, 20).Select(static number => new Slice(number, Turn: 0)))
        {
            TestImages.Save($"{folder}/data/{slice.Label}/{slice.Name}.dcm", slice.ToDicom().Encode());
        }

        using ServiceProvider services = Serve(await TrainAndExportAsync("--image-size", "16", "--max-steps", "2"));
        var served = services.GetRequiredService<ServedModel>();
        Prediction upright = served.Predict(new Slice(1, Turn: 0).Draw(), 32, 64);

        foreach (Slice slice in Enumerable.Range(1, Turns - 1).Select(static turn => new Slice(1, turn)))
        {
            Assert.Equal(upright.Probabilities, served.Predict(slice.Draw(), slice.Height, slice.Width, slice.Axes).Probabilities);
            Assert.NotEqual(upright.Probabilities, served.Predict(slice.Draw(), slice.Height, slice.Width).Probabilities);
        }
    }

    [Fact]
    public void Scouts_and_screens_are_left_out_unless_they_have_a_box()
    {
        Annotate("data", [new(0, Turn: 0)]);
        foreach ((string name, string type) in new[] { ("marked", "LOCALIZER"), ("scout", "LOCALIZER"), ("screen", "SCREEN SAVE") })
        {
            TestImages.Save($"{folder}/data/{name}.dcm", new TestDicom(1, 1, 0) { [TestArchive.ImageType] = type }.Encode());
        }

        File.WriteAllText($"{folder}/data/marked.txt", "0 0.5 0.5 0.5 0.5");
        File.WriteAllText($"{folder}/data/scout.txt", "");
        List<Notice> notices = [];

        AnnotatedImage[] images = AnnotatedImages.Open($"{folder}/data", skipBad: false, notices.Add);

        Assert.Equal(["0-0-False.dcm", "marked.dcm"], images.Select(static image => Path.GetFileName(image.Entry.Path)));
        Assert.Equal(["unused-file", "unused-file"], notices.Select(static notice => notice.Code));
        Assert.Equal(4, AnnotatedImages.Open($"{folder}/data", skipBad: false, notices.Add, keepsScouts: true).Length);
    }

    private static ServiceProvider Serve(string onnx) =>
        new ServiceCollection().AddLogging().AddSkeinModel(onnx, new() { Threads = 1 }).BuildServiceProvider();

    private void Annotate(string set, IEnumerable<Slice> slices)
    {
        foreach (Slice slice in slices)
        {
            var size = new Vector2(slice.Width, slice.Height);
            Vector2 middle = (slice.Corner + new Vector2(Side / 2)) / size;
            TestImages.Save($"{folder}/{set}/{slice.Name}.dcm", slice.ToDicom().Encode());
            File.WriteAllText(
                $"{folder}/{set}/{slice.Name}.txt",
                FormattableString.Invariant($"{slice.Number % 2} {middle.X} {middle.Y} {Side / size.X} {Side / size.Y}"));
        }

        File.WriteAllLines($"{folder}/{set}/classes.txt", ["right", "left"]);
    }

    private async Task<string> TrainAndExportAsync(params string[] options)
    {
        await NewTaskTests.JsonAsync(["train", $"{folder}/data", "--run-dir", $"{folder}/run", .. options]);
        await NewTaskTests.JsonAsync("export", $"{folder}/run", "--output", $"{folder}/model.onnx");
        return $"{folder}/model.onnx";
    }

    /// <summary>An axial slice with a square, whose class is the patient's side on which it is brighter.</summary>
    private sealed record Slice(int Number, int Turn, bool IsTall = false)
    {
        public string Name => $"{Number}-{Turn}-{IsTall}";

        public string Label => Number % 2 == 0 ? "right" : "left";

        public int Width => (int)Math.Abs(Vector3.Dot(Extent, NextColumn));

        public int Height => (int)Math.Abs(Vector3.Dot(Extent, NextRow));

        public ScanAxes Axes => new(NextColumn, NextRow, Vector3.Cross(NextColumn, NextRow));

        /// <summary>The square's first stored pixel.</summary>
        public Vector2 Corner =>
            new Vector2(Vector3.Dot(Center, NextColumn), Vector3.Dot(Center, NextRow)) + (new Vector2(Width - Side, Height - Side) / 2);

        private Vector3 Extent => IsTall ? new(32, 64, 0) : new(64, 32, 0);

        private Vector3 Center => IsTall ? new(-4, 15, 0) : new((Number * 7 % 47) - 23, (Number * 5 % 17) - 8, 0);

        private Vector3 NextColumn => (Turn < 4 ? Vector3.UnitX : Vector3.UnitY) * (Turn % 2 == 0 ? 1 : -1);

        private Vector3 NextRow => (Turn < 4 ? Vector3.UnitY : Vector3.UnitX) * (Turn % 4 < 2 ? 1 : -1);

        public byte[] Draw() => [.. Enumerable.Range(0, Height * Width).Select(at => Shade(at % Width, at / Width))];

        public TestDicom ToDicom() => new(Height, Width)
        {
            [TestDicom.PatientId] = Name,
            [TestDicom.BitsAllocated] = 8,
            [TestDicom.IsSigned] = 0,
            [TestDicom.Pixels] = Draw(),
            [TestDicom.Orientation] = FormattableString.Invariant($@"{NextColumn.X}\{NextColumn.Y}\0\{NextRow.X}\{NextRow.Y}\0"),
        };

        private byte Shade(int x, int y)
        {
            Vector3 offset = (NextColumn * (x - ((Width - 1) / 2f))) + (NextRow * (y - ((Height - 1) / 2f))) - Center;
            if (Math.Max(Math.Abs(offset.X), Math.Abs(offset.Y)) > Side / 2) return 114;
            return (offset.X > 0) == (Label == "left") ? byte.MaxValue : byte.MinValue;
        }
    }
}
