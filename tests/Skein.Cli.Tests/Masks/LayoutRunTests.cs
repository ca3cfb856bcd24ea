using System.Text;
using System.Text.Json;
using Skein.Data.Images.Volumes;
using Skein.Data.Tests.Images;
using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Runs on the exports of archives and labeling tools resume, notice changed held-out labels, and export.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class LayoutRunTests : IDisposable
{
    private const int Side = 16, Images = 6, Trained = 4, Patients = 10, Pink = MaskLabels.Color | 0xFA3253;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-layouts-").FullName;

    // The runs lie beside a table, as they do in a user's working directory.
    private string Run => $"{folder}/run";

    private string Onnx => $"{folder}/model.onnx";

    private string Data => $"{folder}/data";

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("voc", Traits = ["Duration", "Long"])]
    [InlineData("roboflow", Traits = ["Duration", "Long"])]
    [InlineData("coco")]
    public async Task A_segmenter_resumes_and_exports_with_the_split_and_names_of_its_tool(string tool)
    {
        var job = new JobSpec { Workload = Data, Task = "segmentation", Epochs = 2 };

        TrainSummary summary = await ResumeAsync(job, isChanged => WriteMasks(tool, isChanged));
        JsonElement export = await NewTaskTests.JsonAsync("export", Run, "--output", Onnx);

        using var edge = EdgeSegmenter.Open(Onnx, threads: 1);
        Assert.Equal(["background", "crack"], edge.Labels);
        Assert.Equal(Images - Trained, export.GetProperty("rows").GetInt32());
        Assert.Equal(summary.TestMetrics!["dice"], ReadExportedDice(export), 0.01);
    }

    [Theory]
    [InlineData("voc", Traits = ["Duration", "Long"])]
    [InlineData("roboflow", Traits = ["Duration", "Long"])]
    [InlineData("coco")]
    public async Task A_segmenter_and_its_export_learn_the_masks_of_a_tool(string tool)
    {
        WriteMasks(tool, false);

        TrainSummary summary =
            await NewTaskTests.TrainAsync(new() { Workload = Data, Task = "segmentation", Epochs = 40, RunDirectory = Run });
        JsonElement export = await NewTaskTests.JsonAsync("export", Run, "--output", Onnx);

        double dice = summary.TestMetrics!["dice"];
        Assert.InRange(dice, 0.7, 1);
        Assert.Equal(dice, ReadExportedDice(export), 0.01);
    }

    [Theory]
    [InlineData("PatientID", "planted#", 5)]
    [InlineData("SeriesInstanceUID", "1.#.2", 3, Traits = ["Duration", "Long"])]
    [InlineData("folder", "data/PAT#", 5, Traits = ["Duration", "Long"])]
    public async Task A_classifier_of_cases_resumes_and_exports(string column, string name, int slices)
    {
        string table = $"{folder}/labels.csv";
        TestArchive.Write(Data, Patients);

        await ResumeAsync(new() { Workload = table, Target = "finding", Epochs = 2 }, WriteTable);
        JsonElement export = await NewTaskTests.JsonAsync("export", Run, "--output", Onnx);
        JsonElement calibrated = await NewTaskTests.JsonAsync("export", Run, "--output", Onnx, "--calibration-data", table);

        Assert.Equal(2 * slices, export.GetProperty("rows").GetInt32());
        Assert.Equal(Patients * slices, calibrated.GetProperty("rows").GetInt32());
        Assert.Equal(await PredictAsync(Run), await PredictAsync(Onnx), static (one, other) => Math.Abs(one - other) < 1e-4);
        Assert.DoesNotContain("planted", File.ReadAllText(Onnx));

        void WriteTable(bool isChanged)
        {
            string labels = isChanged ? "ba" : "ab";
            IEnumerable<string> rows = Enumerable.Range(0, Patients).Select(at => $"{name.Replace("#", $"{at}")},{labels[at % 2]}");
            File.WriteAllLines(table, [$"{column},finding", .. rows]);
        }

        async Task<double[]> PredictAsync(string model)
        {
            await InProcess.SucceedsAsync("predict", model, table, "--output", $"{folder}/found.csv");
            string[] rows = File.ReadAllLines($"{folder}/found.csv")[1..];
            Assert.Equal(Patients, rows.Length);
            return Array.ConvertAll(rows, static row => double.Parse(row.Split(',')[^1], provider: null));
        }
    }

    [Fact]
    public Task A_classifier_resumes_only_with_its_validation_images() => ResumeAsync(new() { Workload = Data, Epochs = 2 }, WriteClasses);

    [Fact]
    public async Task A_resume_may_add_test_data()
    {
        WriteClasses(isChanged: false);
        for (int at = 0; at < 2; at++) SaveImage($"../new/{"ab"[at]}/{at}.png", band: 2 + at);
        var job = new JobSpec { Workload = Data, Epochs = 2, RunDirectory = Run };
        TrainSummary whole = await NewTaskTests.TrainAsync(job with { RunDirectory = $"{folder}/whole" });
        await NewTaskTests.TrainAsync(job with { PauseAt = 0.5 });

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true, TestData = $"{folder}/new" });

        Assert.Equal(whole.ParameterChecksum, resumed.ParameterChecksum);
    }

    [Fact]
    public async Task A_federation_refuses_a_table_of_cases()
    {
        string table = $"{folder}/labels.csv";
        string schema = $"{folder}/schema.json";
        WriteClasses(isChanged: false);
        File.WriteAllLines(table, ["folder,finding", "data/train/a,a", "data/train/b,b"]);
        await InProcess.SucceedsAsync("data", "inspect", Data, "--write-schema", schema);

        await InProcess.RefusesAsync(
            "…labels.csv…reads no table of images or cases…", "federated", "simulate", table, "--schema", schema, "--run-dir", Run);
    }

    [Fact]
    public Task A_detector_resumes_only_with_its_validation_boxes() =>
        ResumeAsync(new() { Workload = Data, Task = "detection", ImageSize = 32, Epochs = 2 }, isChanged => WriteMasks("coco", isChanged));

    private static double ReadExportedDice(JsonElement export) =>
        export.GetProperty("metrics").GetProperty("export").GetProperty("dice").GetDouble();

    private static string NameSplit(int image) => image < Trained ? "train" : "valid";

    /// <summary>Returns the width of the object at an image's left. A change affects only a held-out image.</summary>
    private static int MeasureBand(int image, bool isChanged) => isChanged && image == Trained ? 14 : 5 + image;

    /// <summary>Checks that a paused run refuses changed data, and ends like an uninterrupted run once that is restored.</summary>
    private async Task<TrainSummary> ResumeAsync(JobSpec job, Action<bool> writeData)
    {
        writeData(false);
        TrainSummary whole = await NewTaskTests.TrainAsync(job with { RunDirectory = $"{folder}/whole" });
        await NewTaskTests.TrainAsync(job with { RunDirectory = Run, PauseAt = 0.5 });
        job = job with { RunDirectory = Run, Resume = true };

        writeData(true);
        var refusal = await Assert.ThrowsAsync<InvalidDataException>(() => NewTaskTests.TrainAsync(job));
        writeData(false);
        TrainSummary resumed = await NewTaskTests.TrainAsync(job);

        Assert.Contains("resume with the same data", refusal.Message);
        Assert.Equal(whole.ParameterChecksum, resumed.ParameterChecksum);
        Assert.Equal(whole.TestMetrics, resumed.TestMetrics);
        return resumed;
    }

    private void WriteClasses(bool isChanged)
    {
        for (int at = 0; at < Images; at++) SaveImage($"{NameSplit(at)}/{"ab"[at % 2]}/{at}.png", MeasureBand(at, isChanged));
    }

    private void WriteMasks(string tool, bool isChanged)
    {
        foreach (IGrouping<string, int> split in Enumerable.Range(0, Images).GroupBy(NameSplit))
        {
            foreach (int at in split)
            {
                SaveImage($"{(tool == "voc" ? "JPEGImages" : split.Key)}/{at}.png", MeasureBand(at, isChanged: false));
                if (tool == "voc") SaveMask($"SegmentationClass/{at}.png", MeasureBand(at, isChanged), Pink);
                if (tool == "roboflow") SaveMask($"{split.Key}/{at}_mask.png", MeasureBand(at, isChanged), 1);
            }

            if (tool == "voc") SaveText($"ImageSets/Segmentation/{split.Key}.txt", string.Join('\n', split));
            if (tool == "roboflow") SaveText($"{split.Key}/_classes.csv", "Pixel Value, Class\n0, background\n1, crack");
            if (tool == "coco") SaveCoco(split, isChanged);
        }

        if (tool == "voc") SaveText("labelmap.txt", "background:0,0,0::\ncrack:250,50,83::");
    }

    private void SaveCoco(IGrouping<string, int> split, bool isChanged)
    {
        object[] categories = [new { id = 4, name = "crack" }];
        var images = split.Select(static id => new { id, file_name = $"{id}.png", height = Side, width = Side });
        var annotations =
            from id in split
            let band = MeasureBand(id, isChanged)
            let polygon = new[] { 0, 0, band, 0, band, Side, 0, Side }
            select new { id, image_id = id, category_id = 4, bbox = new[] { 0, 0, band, Side }, segmentation = new[] { polygon } };
        SaveText($"{split.Key}/_annotations.coco.json", JsonSerializer.Serialize(new { categories, images, annotations }));
    }

    private void SaveText(string name, string text) => TestImages.Save($"{Data}/{name}", Encoding.UTF8.GetBytes(text));

    private void SaveImage(string name, int band) =>
        TestImages.Save($"{Data}/{name}", TestImages.Encode(Side, Side, (_, x) => TestImages.Gray(x < band ? 220 : 30)));

    private void SaveMask(string name, int band, int value)
    {
        int[] mask = [.. Enumerable.Range(0, Side * Side).Select(at => at % Side < band ? value : 0)];
        TestImages.Save($"{Data}/{name}", MaskLabels.EncodePng(mask, Side, Side));
    }
}
