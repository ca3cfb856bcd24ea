using Skein.Data.Detection;
using Skein.Data.Detection.Annotations;
using Skein.Workloads.Detection;
using Skein.Workloads.Tasks;

namespace Skein.Export.Models;

/// <summary>The images of a detector's export.</summary>
/// <param name="Scored">The images that verify and measure it.</param>
/// <param name="Calibrating">The images that give the ranges of int8.</param>
/// <param name="Notice">Says why there are none; otherwise null.</param>
internal sealed record DetectionImages(AnnotatedImage[] Scored, AnnotatedImage[] Calibrating, string? Notice = null)
{
    private const int MaxScored = 500, MaxCalibrating = 128;

    /// <summary>Lists the given images, or else those of the run that wrote a model folder.</summary>
    public static DetectionImages Find(string folder, DetectorSpec spec, ModelExportOptions options)
    {
        if (options.CalibrationData is { } given)
        {
            AnnotatedImage[] images = AnnotatedImages.OpenHeldOut(given, skipBad: false, static _ => { });
            return new(Sample(images, MaxScored), Sample(images, MaxCalibrating));
        }

        try
        {
            TaskOptions run = ExportData.ReadRun(folder) with { ImageProgress = options.Progress };
            if (run.Data == "") return new([], [], ExportData.NoticeOfMissingData(null));
            var data = new PreparedDetection(run.Data, DetectionTask.SettingsOf(run) with { CacheBytes = 0 }, spec);
            return new(Sample(data.Test.Length > 0 ? data.Test : data.Validation, MaxScored), Sample(data.Training, MaxCalibrating));
        }
        catch (Exception error) when (ExportData.IsUnreadable(error))
        {
            return new([], [], ExportData.NoticeOfMissingData(error));
        }
    }

    private static AnnotatedImage[] Sample(AnnotatedImage[] all, int max) =>
        [.. TensorFormat.Spread(all.Length, max).Select(index => all[index])];
}
