namespace Skein.Workloads.Benchmark;

/// <summary>
/// A task's default model and recipe, on generated data. None of the models has dropout or batch norm, so their losses depend neither on
/// the device nor on the number of workers.
/// </summary>
/// <param name="Name">Its name in the report.</param>
/// <param name="Task">The value of <c>--task</c>.</param>
/// <param name="BatchSize">The samples in a step.</param>
/// <param name="Steps">The length of the timed run.</param>
internal sealed record BenchmarkJob(string Name, string Task, int BatchSize, int Steps)
{
    private const int EpochSteps = 10;

    // Scoring is not timed, so it should be short.
    private const double HeldOutText = 0.02;

    public string? ModelSize { get; private init; }

    public int? Vocabulary { get; private init; }

    public int? Context { get; private init; }

    public int? ImageSize { get; private init; }

    /// <summary>Null for images, which have a validation folder.</summary>
    public double? ValidationSplit => Context is null ? null : HeldOutText;

    /// <summary>Describes one sample.</summary>
    public string Sample => Context is null ? $"{ImageSize}x{ImageSize} pixels" : $"{Context} tokens";

    public static BenchmarkJob Llama(string parameters, int vocabulary, int context, int batch, int steps) =>
        new("llama", ModelTasks.LanguageModel, batch, steps) { ModelSize = parameters, Vocabulary = vocabulary, Context = context };

    public static BenchmarkJob Classifier(int side, int batch, int steps) =>
        new("image-classifier", ModelTasks.Classification, batch, steps) { ImageSize = side };

    public static BenchmarkJob UNet(int side, int batch, int steps) =>
        new("unet", ModelTasks.Segmentation, batch, steps) { ImageSize = side };

    /// <summary>Writes the job's data into a new folder, and returns the path to train on. The data is always the same.</summary>
    public string WriteData(string folder, CancellationToken cancellationToken)
    {
        Directory.CreateDirectory(folder);
        if (ImageSize is { } side)
        {
            var images = new GeneratedImages(side, hasMasks: Task == ModelTasks.Segmentation);
            images.Write(folder, EpochSteps * BatchSize, cancellationToken);
            return folder;
        }

        string file = Path.Combine(folder, "text.txt");
        // A word has at least one token, so the run ends within its first epoch.
        long words = (Steps + 1L) * BatchSize * Context!.Value;
        GeneratedText.Write(file, words, Vocabulary!.Value, cancellationToken);
        return file;
    }
}
