using System.Text.Json;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Texts;
using Skein.Training.Checkpointing;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Images;
using Skein.Workloads.Language;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Workloads;

/// <summary>A model loaded from the folder that a finished run leaves. Owns its network.</summary>
public sealed class TrainedModel : IDisposable
{
    private TrainedModel(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module) =>
        (Folder, Description, Module) = (folder, description, module);

    /// <summary>The model folder.</summary>
    public string Folder { get; }

    /// <summary>The architecture, task, preprocessing and labels.</summary>
    public ModelDescription Description { get; }

    /// <summary>The network with its trained weights, in evaluation mode. It takes preprocessed input.</summary>
    public nn.Module<Tensor, Tensor> Module { get; }

    /// <summary>Loads a model that Skein can build: of a table, or of a workload that <see cref="Workload.Find"/> knows.</summary>
    /// <param name="path">A run directory, or its <c>model</c> folder.</param>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">
    /// The folder is damaged or from a newer version of Skein, a weight is NaN or infinite, or the architecture is unknown.
    /// </exception>
    public static TrainedModel Load(string path) => Load(path, Build);

    /// <summary>Loads a model of your own workload.</summary>
    /// <param name="path">A run directory, or its <c>model</c> folder.</param>
    /// <param name="workload">The workload that was trained.</param>
    /// <inheritdoc cref="Load(string)" path="/exception"/>
    public static TrainedModel Load(string path, Workload workload)
    {
        ArgumentNullException.ThrowIfNull(workload);
        return Load(path, description => Build(workload, description.Architecture.Model));
    }

    /// <summary>Loads the weights into your own module.</summary>
    /// <param name="path">A run directory, or its <c>model</c> folder.</param>
    /// <param name="create">Builds the network, with any weights. The result owns it.</param>
    /// <inheritdoc cref="Load(string)" path="/exception"/>
    public static TrainedModel Load(string path, Func<ModelDescription, nn.Module<Tensor, Tensor>> create)
    {
        ArgumentNullException.ThrowIfNull(create);
        string folder = ModelFolder.Find(path), weights = Path.Combine(folder, ModelFolder.WeightsFile);
        ModelDescription description = ModelFolder.Describe(folder);
        if (!File.Exists(weights)) throw new InvalidDataException($"{folder} is incomplete: {ModelFolder.WeightsFile} is missing");
        nn.Module<Tensor, Tensor> module;
        bool isFineTuned = FineTunedModel.Is(description);
        try
        {
            module = isFineTuned ? KeepingGenerator(() => FineTunedModel.Load(folder, description)) : create(description);
        }
        catch (Exception error) when (error is ArgumentException or JsonException)
        {
            throw new InvalidDataException($"cannot build the model in {folder}: {error.Message}", error);
        }

        try
        {
            if (!isFineTuned) SafeTensors.Load(weights, module);
            Verify(weights, description, module);
            module.eval();
            return new TrainedModel(folder, description, module);
        }
        catch
        {
            module.Dispose();
            throw;
        }
    }

    /// <summary>Loads a model that was trained on your own data, with its preprocessing, to predict or evaluate more of it.</summary>
    /// <param name="path">A run directory, or its <c>model</c> folder.</param>
    /// <returns>A predictor for tables, images or texts. The caller disposes it.</returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The folder cannot be loaded, or its model does not read data files.</exception>
    public static Predictor LoadPredictor(string path)
    {
        ModelDescription description = ModelFolder.Describe(path);
        if (description.PreprocessingKind == TablePreprocessor.Kind) return Load(path).ToTablePredictor();
        if (description.PreprocessingKind == ImagePreprocessing.Kind) return Load(path).ToImagePredictor();
        if (description.PreprocessingKind == TextPreprocessing.Kind) return Load(path).ToTextPredictor();
        throw new InvalidDataException(description.Task == ModelTasks.LanguageModel
            ? $"{path} holds a language model: use skein generate"
            : $"{path} holds a model of the workload '{description.Architecture.Workload}', which names no input columns: pass that "
                + "name as DATA to test a classifier, or train on your own file with skein train DATA --target COLUMN");
    }

    /// <summary>Loads a classifier to predict or evaluate the test split of its workload.</summary>
    /// <param name="path">A run directory, or its <c>model</c> folder.</param>
    /// <param name="workload">The workload that was trained. Pass its name as the predictor's data.</param>
    /// <returns>The caller disposes it.</returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The folder cannot be loaded, or does not hold a classifier of it.</exception>
    public static Predictor LoadPredictor(string path, Workload workload)
    {
        ArgumentNullException.ThrowIfNull(workload);
        TrainedModel model = ModelFolder.Describe(path).Architecture.Workload == workload.Name && workload.Language is null
            ? Load(path, workload)
            : Load(path);
        try
        {
            return new TestSplitPredictor(
                model.Description, workload, (features, target) => ModelScoring.Predict(model.Module, features, target), model);
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    /// <summary>Returns a predictor for a table model. Disposing it disposes this model.</summary>
    /// <exception cref="InvalidDataException">The model was not trained on a table.</exception>
    public TablePredictor ToTablePredictor()
    {
        if (Description.PreprocessingKind != TablePreprocessor.Kind) throw new InvalidDataException($"{Folder} holds no table model");
        var preprocessor = TablePreprocessor.FromJson(Description.Preprocessing!);
        return new TablePredictor(preprocessor, Predict, this);

        float[] Predict(IReadOnlyList<Data.Column> columns)
        {
            using Tensor features = tensor(preprocessor.Encode(columns), [columns[0].Length, preprocessor.Width]);
            return ModelScoring.Predict(Module, features, preprocessor.Target);
        }
    }

    /// <summary>Returns a predictor for an image classifier. Disposing it disposes this model.</summary>
    /// <exception cref="InvalidDataException">The model was not trained on images.</exception>
    public ImagePredictor ToImagePredictor()
    {
        var preprocessing = ImagePreprocessing.FromJson(Description.Preprocessing);
        (ImageShape shape, Target target) = (preprocessing.Shape, Description.ReadTarget());
        return new ImagePredictor(shape, target, Predict, this);

        float[] Predict(byte[] pixels)
        {
            using var scope = NewDisposeScope();
            Tensor images = tensor(pixels, [pixels.Length / shape.Length, shape.Height, shape.Width, shape.Channels]);
            return ModelScoring.Predict(Module, ImageDataset.Standardize(images, preprocessing), target);
        }
    }

    /// <summary>Returns a predictor for a fine-tuned BERT model. Disposing it disposes this model.</summary>
    /// <exception cref="InvalidDataException">The model is of another kind, or its tokenizer is missing or has changed.</exception>
    public TextPredictor ToTextPredictor()
    {
        (TextPreprocessing preprocessing, Target target) = (TextPreprocessing.Of(Description), Description.ReadTarget());
        var encoder = FineTuning.TextEncoder.Open(Path.Combine(Folder, Pretrained.TokenizerFile.Name), preprocessing);
        return new TextPredictor(preprocessing.Column, target, Predict, this);

        float[] Predict(IReadOnlyList<string> texts)
        {
            (long[] values, int length) = encoder.Encode(texts);
            using Tensor features = tensor(values, [texts.Count, 3, length]);
            return ModelScoring.Predict(Module, features, target);
        }
    }

    /// <summary>Frees the network.</summary>
    public void Dispose() => Module.Dispose();

    private static nn.Module<Tensor, Tensor> Build(ModelDescription description)
    {
        (string name, string model, _) = description.Architecture;
        if (name == TableModels.WorkloadName) return KeepingGenerator(() => TableModels.Create(description));
        if (name == ImageWorkload.Name)
        {
            ImageShape shape = ImagePreprocessing.FromJson(description.Preprocessing).Shape;
            return KeepingGenerator(() => ImageModels.Create(model, shape, description.Labels.Count));
        }

        Workload workload = Workload.Find(name) ?? throw new ArgumentException(
            $"its architecture '{name}' is defined by the program that trained it: load it there, with TrainedModel.Load(path, workload) "
            + "or TrainedModel.Load(path, _ => new YourModule())");
        return Build(workload.Language is null ? workload : workload.WithLanguage(model, LanguageModel.OptionsOf(description)), model);
    }

    private static nn.Module<Tensor, Tensor> Build(Workload workload, string model) =>
        KeepingGenerator(() => workload.CreateModel(model, seed: 0));

    // Loading must not change the random numbers that the caller's program draws afterwards.
    private static nn.Module<Tensor, Tensor> KeepingGenerator(Func<nn.Module<Tensor, Tensor>> create)
    {
        using Tensor generator = random.get_rng_state();
        try
        {
            return create();
        }
        finally
        {
            random.set_rng_state(generator);
        }
    }

    private static void Verify(string weights, ModelDescription description, nn.Module module)
    {
        foreach ((string name, Tensor parameter) in module.named_parameters())
        {
            using var scope = NewDisposeScope();
            if (!parameter.isfinite().all().item<bool>())
            {
                throw new InvalidDataException(
                    $"{weights} has NaN or infinite values in {name}: the file is damaged, or the training diverged");
            }
        }

        VerifyChecksum(weights, description);
    }

    /// <exception cref="InvalidDataException">The weights are not those that the description was written for.</exception>
    internal static void VerifyChecksum(string weights, ModelDescription description)
    {
        if (description.WeightsSha256 is { } expected && ModelFiles.Sha256(weights) != expected)
        {
            throw new InvalidDataException(
                $"{weights} is damaged or belongs to another model: its checksum differs from 'weights_sha256' in "
                + $"{ModelFolder.DescriptionFile}. If you changed the weights on purpose, remove that field");
        }
    }
}
