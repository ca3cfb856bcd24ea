using System.Text.Json;
using Skein.Data.Tests.Images;
using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Cases of several files, from their training to their export.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class CaseTests : IDisposable
{
    private const int Side = 16, Slices = 3, Voxels = Slices * Side * Side, Cases = 10;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-cases-").FullName;

    private string Run => $"{folder}/run";

    private string Onnx => $"{folder}/model.onnx";

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_lesion_that_only_the_second_channel_shows_is_found_in_both_layouts()
    {
        WriteScans();
        var job = new JobSpec { Workload = $"{folder}/stacked", Task = "segmentation", ImageSize = Side, Epochs = 25, RunDirectory = Run };
        await NewTaskTests.TrainAsync(job with { PauseAt = 0.5 });
        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });
        await InProcess.SucceedsAsync("export", Run, "--output", Onnx);
        await InProcess.SucceedsAsync("predict", Run, $"{folder}/stacked/imagesTr", "--output", $"{folder}/a");
        await InProcess.SucceedsAsync("predict", Onnx, $"{folder}/apart/imagesTr", "--output", $"{folder}/b");
        using var edge = EdgeSegmenter.Open(Onnx, threads: 1);
        float[] values = [.. CreateChannels(3)];

        byte[] mask = File.ReadAllBytes($"{folder}/a/case3.nii");
        Assert.InRange(resumed.TestMetrics!["dice"], 0.8, 1);
        Assert.Equal((3, TestNifti.HeaderBytes + Voxels), (mask[40], mask.Length));
        Assert.Equal(mask[^Voxels..], File.ReadAllBytes($"{folder}/b/case3.nii")[^Voxels..]);
        List<string> warnings = [];
        edge.Warning = warnings.Add;
        Assert.Equal(mask[^Voxels..], edge.Segment(values, Slices, Side, Side, new(new(-1.1f, 0, 0), new(0, -1.2f, 0), new(0, 0, 1.3f))));
        Assert.Empty(warnings);
        edge.Segment(values, Slices, Side, Side);
        edge.Segment(values, Slices, Side, Side);
        Assert.Contains(nameof(ScanAxes), Assert.Single(warnings), StringComparison.Ordinal);
        Assert.Throws<ArgumentException>(() => edge.Segment(values.AsSpan(0, Voxels), Slices, Side, Side));

        File.Delete($"{folder}/apart/imagesTr/case3_0001.nii");
        await InProcess.RefusesAsync("…case3_0000.nii has 1 channel, but the model reads 2…", "evaluate", Run, $"{folder}/apart");
        File.WriteAllText($"{folder}/apart/dataset.json", """{"channel_names": {"1": "T2", "0": "ADC"}}""");
        await InProcess.RefusesAsync("…has the channels ADC, T2, but the model reads T2, ADC…", "evaluate", Run, $"{folder}/apart");
        foreach (string input in new[] { "imagesTr", "imagesTr/", "imagesTr/case1_*", "imagesTr/case1_0000.nii" })
        {
            string path = $"{folder}/apart/{input}";
            await InProcess.RefusesAsync("…has the channels ADC, T2…", "predict", Run, path, "--output", $"{folder}/c");
        }
    }

    [Fact]
    public async Task A_model_of_one_channel_names_the_further_channels_of_both_layouts()
    {
        WriteScans();
        string plain = Phantom.Write($"{folder}/plain", Enumerable.Range(0, 4).Select(static number => new Phantom(number)));
        await NewTaskTests.TrainAsync(new() { Workload = plain, Task = "segmentation", MaxSteps = 1, RunDirectory = Run });

        foreach (string data in (string[])[$"{folder}/apart", $"{folder}/stacked"])
        {
            const string Refusal = "…has 2 channels, but the model reads 1…";
            await InProcess.RefusesAsync(Refusal, "train", data, "--init-from", Run, "--run-dir", $"{folder}/next");
            await InProcess.RefusesAsync(Refusal, "evaluate", Run, data);
        }
    }

    [Fact]
    public async Task Patients_are_scored_as_wholes_and_no_annotated_slice_is_shown()
    {
        string table = $"{folder}/labels.csv";
        TestArchive.Write($"{folder}/export", Cases, static file => file[TestArchive.BurnedIn] = "YES");
        File.WriteAllLines(table, ["PatientID,finding", .. Enumerable.Range(0, Cases).Select(static at => $"planted{at},{"ab"[at % 2]}")]);

        JsonElement result = await NewTaskTests.JsonAsync("train", table, "--target", "finding", "--epochs", "1", "--run-dir", Run);

        Assert.Contains(result.GetProperty("test_metrics").GetProperty("case_accuracy").GetDouble(), (double[])[0, 0.5, 1]);
        Assert.InRange(result.GetProperty("task_charts").GetProperty("mistakes").GetProperty("withheld").GetInt32(), 1, 10);
        Assert.Equal("patient", result.GetProperty("validation").GetProperty("group_column").GetString());
        Assert.DoesNotMatch("planted|\"jpeg", File.ReadAllText($"{Run}/summary.json"));
    }

    private static byte[] CreateMask(int number) =>
        [.. Enumerable.Range(0, Voxels).Select(at => (byte)(((at % Side) - number, at / Side % Side) is ( >= 0 and < 6, > 3) ? 1 : 0))];

    // The first channel shows a decoy, on another scale.
    private static byte[] CreateChannels(int number)
    {
        var random = new Random(number);
        IEnumerable<int> decoy = CreateMask(random.Next(Cases)).Select(mark => (150 * mark) + random.Next(100));
        return [.. decoy.Concat(CreateMask(number).Select(mark => (9 * mark) + random.Next(3))).Select(static value => (byte)value)];
    }

    private void WriteScans()
    {
        int[] sides = [Side, Side, Slices];
        for (int number = 0; number < Cases; number++)
        {
            byte[] channels = CreateChannels(number);
            TestImages.Save($"{folder}/stacked/imagesTr/case{number}.nii", TestNifti.Encode([.. sides, 2], channels));
            TestImages.Save($"{folder}/stacked/labelsTr/case{number}.nii", TestNifti.Encode(sides, CreateMask(number)));
            TestImages.Save($"{folder}/apart/imagesTr/case{number}_0000.nii", TestNifti.Encode(sides, channels[..Voxels]));
            TestImages.Save($"{folder}/apart/imagesTr/case{number}_0001.nii", TestNifti.Encode(sides, channels[Voxels..]));
            TestImages.Save($"{folder}/apart/labelsTr/case{number}.nii", TestNifti.Encode(sides, CreateMask(number)));
        }

        File.WriteAllText($"{folder}/stacked/dataset.json", """{"modality": {"0": "T2", "1": "ADC"}}""");
    }
}
