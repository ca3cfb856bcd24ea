using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.ML.OnnxRuntime;
using Skein.Core.Files;
using Skein.Core.Notices;
using Skein.Edge.Runtime;
using Skein.Preprocessing.Inputs;

namespace Skein.Edge;

/// <summary>An ONNX model, checked and loaded into ONNX Runtime with telemetry off. <see cref="Run"/> is thread-safe.</summary>
public sealed class OnnxModel : IDisposable
{
    // Protocol Buffers cannot represent a larger message; larger models keep their weights in external data.
    internal const int LargestFileBytes = 0x7FFFFFC7;

    /// <summary>The metadata key that holds <c>model.json</c>.</summary>
    internal const string DescriptionKey = "skein.model";

    /// <summary>A detector's optional input, which says that the bytes of its images are [width, height, 3].</summary>
    internal const string SwapSides = "swap_sides";

    private readonly InferenceSession session;
    private readonly string[] inputNames, outputNames;
    private readonly bool isRecurrent;
    private EmbeddedTokenizer? tokenizer;
    private bool isDisposed;

    private OnnxModel(string name, InferenceSession session, bool isRecurrent)
    {
        (Name, this.session, this.isRecurrent) = (name, session, isRecurrent);
        (inputNames, outputNames) = ([.. session.InputNames], [.. session.OutputNames]);
        try
        {
            Inputs = [.. inputNames.Select(input => Describe(input, session.InputMetadata[input]))];
            Outputs = [.. outputNames.Select(output => Describe(output, session.OutputMetadata[output]))];
            Metadata = session.ModelMetadata.CustomMetadataMap;
        }
        catch
        {
            session.Dispose();
            throw;
        }
    }

    /// <summary>The file's path, or the name given to <see cref="FromBytes"/>.</summary>
    public string Name { get; }

    /// <summary>The inputs, in the graph's order.</summary>
    public IReadOnlyList<OnnxValueInfo> Inputs { get; }

    /// <summary>The outputs, in the graph's order.</summary>
    public IReadOnlyList<OnnxValueInfo> Outputs { get; }

    /// <summary>The model's metadata properties, such as <c>labels</c>.</summary>
    public IReadOnlyDictionary<string, string> Metadata { get; }

    /// <summary>Opens an <c>.onnx</c> file of up to 2 GiB. Its external data, if any, must be in its folder or below.</summary>
    /// <param name="path">The file.</param>
    /// <param name="threads">The most threads that one <see cref="Run"/> uses. Default 0: one for each available processor.</param>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">
    /// The file is truncated or not ONNX, refers to data outside its folder, has NaN weights, or is refused by ONNX Runtime.
    /// </exception>
    public static OnnxModel Open(string path, int threads = 0) => Open(path, configure: null, threads);

    /// <summary>Opens an <c>.onnx</c> file with the caller's session options, such as an accelerator's execution provider.</summary>
    /// <param name="path">The file.</param>
    /// <param name="configure">
    /// Called after Skein has set its own options, as in <c>session => session.AppendExecutionProvider_CUDA()</c>. Null for the CPU.
    /// </param>
    /// <param name="threads">The most threads that one <see cref="Run"/> uses. Default 0: one for each available processor.</param>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">The file is damaged, or is refused by ONNX Runtime.</exception>
    /// <exception cref="NotSupportedException">The program's ONNX Runtime lacks the provider, or refuses an option.</exception>
    public static OnnxModel Open(string path, Action<SessionOptions>? configure, int threads = 0)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        if (Directory.Exists(path)) throw new InvalidDataException($"{path} is a folder: name an .onnx file");
        byte[] content = BoundedFile.ReadAllBytes(path, LargestFileBytes);
        var check = OnnxFileCheck.Run(content, path, Path.GetDirectoryName(Path.GetFullPath(path)));
        InferenceSession session = check.HasExternalData
            ? Sessions.Open(path, threads, configure)
            : Sessions.Open(content, path, threads, configure);
        return new OnnxModel(path, session, check.IsRecurrent);
    }

    /// <summary>Loads a serialized model that has no external data.</summary>
    /// <param name="content">The bytes of an <c>.onnx</c> file.</param>
    /// <param name="name">What error messages call the model.</param>
    /// <param name="threads">The most threads that one <see cref="Run"/> uses. Default 0: one for each available processor.</param>
    /// <exception cref="InvalidDataException">The bytes are refused, as in <see cref="Open(string, int)"/>.</exception>
    public static OnnxModel FromBytes(byte[] content, string name = "the model", int threads = 0)
    {
        ArgumentNullException.ThrowIfNull(content);
        return Load(content, name, threads, configure: null);
    }

    /// <summary>Runs the model.</summary>
    /// <param name="inputs">
    /// A tensor for each of <see cref="Inputs"/>, by name, and optionally a detector's <c>swap_sides</c>. Other entries are ignored.
    /// </param>
    /// <returns>All outputs, by name. A batch of no rows gives outputs of no rows.</returns>
    /// <exception cref="ArgumentException">
    /// An input is missing, has another type or shape than the model declares, or is empty although the model needs values.
    /// </exception>
    /// <exception cref="InvalidDataException">
    /// An operator fails on these inputs, for example on an index out of range, or a size is outside the range that the export verified.
    /// </exception>
    public IReadOnlyDictionary<string, OnnxTensor> Run(IReadOnlyDictionary<string, OnnxTensor> inputs)
    {
        ArgumentNullException.ThrowIfNull(inputs);
        ObjectDisposedException.ThrowIf(isDisposed, this);
        foreach (OnnxValueInfo input in Inputs)
        {
            if (Select(inputs, input) is { Values.Length: 0 } && AnswerEmpty(inputs, input) is { } empty) return empty;
        }

        string[] names = inputs.ContainsKey(SwapSides) ? [.. inputNames.Union([SwapSides])] : inputNames;
        var values = new List<OrtValue>(names.Length);
        try
        {
            foreach (string name in names) values.Add(inputs[name].ToNative());
            using var options = new RunOptions();
            using IDisposableReadOnlyCollection<OrtValue> results = session.Run(options, names, values, outputNames);
            return outputNames.Zip(results).ToDictionary(static one => one.First, static one => OnnxTensor.CopyOf(one.Second));
        }
        catch (OnnxRuntimeException error)
        {
            throw Failure(error);
        }
        finally
        {
            foreach (OrtValue value in values) value.Dispose();
        }
    }

    /// <summary>Frees the model's native memory.</summary>
    public void Dispose()
    {
        isDisposed = true;
        session.Dispose();
        tokenizer?.Dispose();
    }

    internal static OnnxModel Load(byte[] content, string name, int threads, Action<SessionOptions>? configure)
    {
        bool isRecurrent = OnnxFileCheck.Run(content, name, folder: null).IsRecurrent;
        return new OnnxModel(name, Sessions.Open(content, name, threads, configure), isRecurrent);
    }

    /// <summary>Creates the object that owns this model from now on. If that fails, the model is disposed.</summary>
    internal T HandTo<T>(Func<OnnxModel, T> createOwner)
    {
        try
        {
            return createOwner(this);
        }
        catch
        {
            Dispose();
            throw;
        }
    }

    /// <summary>Loads the file's tokenizer, which is freed with this model; null if the file has none. Not thread-safe.</summary>
    /// <inheritdoc cref="EmbeddedTokenizer.Load" path="/exception"/>
    internal BertInput? LoadTokenizer() => (tokenizer ??= EmbeddedTokenizer.Load(this))?.Input;

    /// <summary>Returns the task, as <c>model.json</c> spells it; null unless Skein exported the model.</summary>
    internal string? ReadTask() => ReadMetadata(DescriptionKey, static description => (string?)description?["task"]);

    /// <summary>Returns the classes; empty if the model has none.</summary>
    internal string[] ReadLabels() => ReadMetadata("labels", static json =>
    {
        JsonArray list = json?.AsArray() ?? [];
        string[] labels = [.. list.Select(static label => (string?)label).OfType<string>().Distinct()];
        return labels.Length == list.Count ? labels : throw new JsonException("it is not a list of distinct strings");
    });

    /// <summary>Reads a metadata property that holds JSON. An absent one is null.</summary>
    /// <exception cref="InvalidDataException">The property is damaged.</exception>
    internal T ReadMetadata<T>(string key, Func<JsonNode?, T> read)
    {
        try
        {
            return read(JsonNode.Parse(Metadata.GetValueOrDefault(key, "null")));
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or FormatException or ArgumentException)
        {
            throw new InvalidDataException($"the metadata '{key}' of {Name} is damaged: {error.Message}", error);
        }
    }

    /// <summary>Runs the model, and returns an output that has <paramref name="width"/> numbers for each row of the inputs.</summary>
    /// <exception cref="InvalidDataException">The model has no such output.</exception>
    internal float[] RunRows(IReadOnlyDictionary<string, OnnxTensor> inputs, string output, int width = 1) =>
        Run(inputs).GetValueOrDefault(output)?.Values is float[] values && values.Length == inputs.Values.First().Shape[0] * width
            ? values
            : throw new InvalidDataException(
                $"{Name} does not return {Plural.Count(width, "value")} for each row in '{output}': export it again");

    /// <summary>Runs the model on tensors that the caller reuses: those of <see cref="Inputs"/>, in order, and the named outputs.</summary>
    /// <exception cref="InvalidDataException">An operator fails, or an output has another shape.</exception>
    internal void RunInPlace(RunOptions options, OrtValue[] inputs, string[] names, OrtValue[] outputs)
    {
        ObjectDisposedException.ThrowIf(isDisposed, this);
        try
        {
            session.Run(options, inputNames, inputs, names, outputs);
        }
        catch (OnnxRuntimeException error)
        {
            throw Failure(error);
        }
    }

    private InvalidDataException Failure(OnnxRuntimeException error) =>
        new($"{Name} fails on these inputs: {Sessions.ReasonOf(error)}", error);

    // Some kernels abort the process on an empty tensor, so empty outputs are made from the declared shapes. Returns null if the model must
    // run, as it must for an empty cache of keys and values.
    private Dictionary<string, OnnxTensor>? AnswerEmpty(IReadOnlyDictionary<string, OnnxTensor> inputs, OnnxValueInfo empty)
    {
        Dictionary<string, long> sizes = [];
        foreach (OnnxValueInfo input in Inputs)
        {
            foreach ((string name, long size) in session.InputMetadata[input.Name].SymbolicDimensions.Zip(Select(inputs, input).Shape))
            {
                if (name.Length == 0 || sizes.TryAdd(name, size) || (sizes[name] == 0) == (size == 0)) continue;
                throw new ArgumentException($"the size '{name}' of {Name} is {size} in '{input.Name}', but {sizes[name]} in another input");
            }
        }

        long[][] shapes = [.. Outputs.Select(ShapeOf)];
        if (shapes.All(static shape => shape.Contains(0) && !shape.Contains(-1)))
        {
            return Outputs.Zip(shapes).ToDictionary(
                static one => one.First.Name, static one => new OnnxTensor(OnnxTensor.CreateArray(one.First.ElementType, 0), one.Second));
        }

        return isRecurrent && empty.Shape.Contains(-1)
            ? throw new ArgumentException($"the input '{empty.Name}' is empty, but {Name} needs at least one row and one step")
            : null;

        long[] ShapeOf(OnnxValueInfo output) => session.OutputMetadata[output.Name].SymbolicDimensions
            .Zip(output.Shape, (name, size) => sizes.GetValueOrDefault(name, size)).ToArray();
    }

    private OnnxTensor Select(IReadOnlyDictionary<string, OnnxTensor> inputs, OnnxValueInfo input)
    {
        if (!inputs.TryGetValue(input.Name, out OnnxTensor? tensor))
        {
            throw new ArgumentException($"{Name} needs the input '{input.Name}', {Format(input.ElementType, input.Shape)}");
        }

        // ONNX Runtime reports an undeclared rank like a scalar's, and checks that case itself.
        bool fits = input.Shape.Count == 0 || (input.Shape.Count == tensor.Shape.Count
            && input.Shape.Zip(tensor.Shape).All(static size => size.First < 0 || size.First == size.Second));
        return fits && tensor.ElementType == input.ElementType
            ? tensor
            : throw new ArgumentException(
                $"the input '{input.Name}' of {Name} must be {Format(input.ElementType, input.Shape)}, "
                + $"but is {Format(tensor.ElementType, tensor.Shape)}");

        static string Format(Type type, IEnumerable<long> shape) =>
            $"{type.Name} [{string.Join(", ", shape.Select(static size => size < 0 ? "any" : $"{size}"))}]";
    }

    private OnnxValueInfo Describe(string name, NodeMetadata value) =>
        value.IsTensor && OnnxTensor.ManagedTypeOf(value.ElementDataType) is { } type
            ? new OnnxValueInfo(name, type, [.. value.Dimensions.Select(static size => (long)size)])
            : throw new InvalidDataException(
                $"'{name}' of {Name} has the type {(value.IsTensor ? value.ElementDataType : value.OnnxValueType)}, but Skein runs only "
                + "models whose inputs and outputs are tensors of numbers, Booleans or strings");
}
