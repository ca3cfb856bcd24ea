using System.Globalization;
using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Preprocessing.Csv;

namespace Skein.Edge.Federation;

/// <summary>
/// Turns raw rows into features and labels with the coordinator's preprocessing graph. <see cref="Encode"/> is thread-safe.
/// </summary>
internal sealed class SampleEncoder(TrainingPackage package, int threads) : IDisposable
{
    private const string Height = "height", Width = "width", ImageLabel = "label";

    // The cells and features of a batch take a few megabytes at most.
    private const int BatchValues = 1 << 16;

    private readonly PackageManifest manifest = package.Manifest;
    private readonly LabelLookup labels = new(package.Manifest.Labels);
    private readonly OnnxModel graph = OnnxModel.FromBytes(package.Read(TrainingPackage.Preprocessing), "the model", threads);

    /// <summary>The federation's order of the columns, for a model that takes its features by position.</summary>
    public IReadOnlyList<string> Columns { get; set; } = [];

    /// <summary>The number of rows to encode at once. Images may differ in size, so they go one by one.</summary>
    public int BatchSize => RawInputs.TakesImages(graph) ? 1 : Math.Clamp(BatchValues / package.Width, 1, 1024);

    /// <summary>Null unless the model takes images of one size.</summary>
    public PixelInput? Pixels => field ??= PixelInput.Of(graph);

    private string Target => RawInputs.TakesImages(graph) ? ImageLabel : manifest.Target;

    /// <summary>Returns the record that stores an image.</summary>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public static Dictionary<string, string?> ImageRecord(ReadOnlySpan<byte> pixels, int height, int width, string label)
    {
        ArgumentException.ThrowIfNullOrEmpty(label);
        RawInputs.ChannelsOf(pixels.Length, height, width);
        return new()
        {
            [ImageLabel] = label,
            [Height] = height.ToString(CultureInfo.InvariantCulture),
            [Width] = width.ToString(CultureInfo.InvariantCulture),
            [RawInputs.Image] = Convert.ToBase64String(pixels),
        };
    }

    /// <summary>
    /// Returns the columns that hold features by position, in the order of these rows; none if the model does not take them so.
    /// </summary>
    /// <exception cref="InvalidDataException">The rows do not fit the model, so their columns must not become the federation's.</exception>
    public IReadOnlyList<string> PositionalColumnsOf(Rows rows)
    {
        if (!manifest.IsPositional || rows.Find(graph.Inputs[0].Name) is not null) return [];
        int target = new NameLookup(rows.Names).IndexOf(Target);
        string[] own = [.. rows.Names.Where((_, column) => column != target)];
        LabelsOf(rows);
        RawInputs.Positional(graph.Inputs[0], rows, own);
        return own;
    }

    /// <summary>Returns the features, row after row, and each row's class index or standardized target.</summary>
    /// <exception cref="InvalidDataException">A row does not fit the model; the message names it.</exception>
    public (float[] Features, float[] Labels) Encode(Rows rows)
    {
        float[] targets = LabelsOf(rows), features;
        try
        {
            features = graph.Run(InputsOf(rows))[graph.Outputs[0].Name].As<float>();
        }
        catch (Exception error) when (error is ArgumentException or FormatException)
        {
            throw new InvalidDataException($"{rows.Place(0)} does not fit the model: {error.Message}", error);
        }

        int invalid = Array.FindIndex(features, static feature => !float.IsFinite(feature));
        return invalid < 0
            ? (features, targets)
            : throw new InvalidDataException(
                $"{rows.Place(invalid / package.Width)} has a missing or infinite value, which this model cannot use");
    }

    /// <exception cref="FederatedException">The package reads something that the device has not accepted.</exception>
    public void CheckInputs(JobSchema schema)
    {
        if (manifest.IsPositional) schema.CheckAllColumns();
        else if (RawInputs.TakesImages(graph)) schema.CheckImages();
        else foreach (string column in graph.Inputs.Select(static input => input.Name).Append(Target)) schema.CheckColumn(column);
    }

    public void Dispose() => graph.Dispose();

    private Dictionary<string, OnnxTensor> InputsOf(Rows rows)
    {
        if (manifest.IsPositional && rows.Find(graph.Inputs[0].Name) is null && Columns.Count > 0)
        {
            return new() { [graph.Inputs[0].Name] = RawInputs.Positional(graph.Inputs[0], rows, Columns) };
        }

        if (!RawInputs.TakesImages(graph)) return RawInputs.Of(graph, rows);
        byte[] pixels = Convert.FromBase64String(RawInputs.Texts(rows, RawInputs.Image)[0]);
        int height = (int)RawInputs.Numbers(rows, Height)[0];
        int width = (int)RawInputs.Numbers(rows, Width)[0];
        return Pixels?.Convert(pixels, height, width) ?? RawInputs.Of(graph, pixels, height, width);
    }

    private float[] LabelsOf(Rows rows) => manifest.Labels.Count == 0
        ? Array.ConvertAll(RawInputs.Targets(rows, Target), value => (float)((value - manifest.Center) / manifest.Spread))
        : RawInputs.Classes(rows, Target, manifest.Labels, ClassOf);

    // As on a LibTorch client, the data of a model without preprocessing gives each class by its index.
    private int ClassOf(string label) =>
        manifest.IsPositional && double.TryParse(label, NumberStyles.Float, CultureInfo.InvariantCulture, out double index)
            ? double.IsInteger(index) && index >= 0 && index < manifest.Labels.Count ? (int)index : -1
            : labels.IndexOf(label);
}
