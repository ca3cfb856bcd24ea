using System.Text.Json;
using Skein.Data.Images;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Images;
using Skein.Workloads.Tables;
using Skein.Workloads.Trained;
using Skein.Workloads.Trained.Checkpoints;
using Skein.Workloads.Trained.Language;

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
    /// <param name="path">A run directory, its <c>model</c> folder or a checkpoint.</param>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">
    /// The folder is damaged or from a newer version of Skein, a weight is NaN or infinite, or the architecture is unknown.
    /// </exception>
    public static TrainedModel Load(string path) =>
        Load(path, static stored => KeepingGenerator(() => TaskRegistry.Named(stored.Architecture.Workload).CreateModel(stored)));

    /// <summary>Loads a model of your own workload.</summary>
    /// <param name="path">A run directory, its <c>model</c> folder or a checkpoint.</param>
    /// <param name="workload">The workload that was trained.</param>
    /// <inheritdoc cref="Load(string)" path="/exception"/>
    public static TrainedModel Load(string path, Workload workload)
    {
        ArgumentNullException.ThrowIfNull(workload);
        return Load(path, stored => KeepingGenerator(() => workload.AsIn(stored).CreateModel(stored.Architecture.Model, seed: 0)));
    }

    /// <summary>Loads the weights into your own module.</summary>
    /// <param name="path">A run directory, its <c>model</c> folder or a checkpoint.</param>
    /// <param name="create">Builds the network, with any weights. The result owns it.</param>
    /// <inheritdoc cref="Load(string)" path="/exception"/>
    public static TrainedModel Load(string path, Func<ModelDescription, nn.Module<Tensor, Tensor>> create)
    {
        ArgumentNullException.ThrowIfNull(create);
        string folder = ModelFolder.Find(path), weights = Path.Combine(folder, ModelFolder.WeightsFile);
        ModelDescription description = ModelFolder.Describe(folder);
        if (!File.Exists(weights)) throw new InvalidDataException($"{folder} is incomplete: {ModelFolder.WeightsFile} is missing");
        CheckpointModel.NoteUncalibrated(description);
        UncalibratedScores.Report(description);
        if (description.HasUntrainedHead)
        {
            NoticeLog.Raise(NoticeCode.PersonalModels,
                $"{folder} has an untrained head, because fedper trains the last layers only at the sites: predict with a site's model");
        }

        nn.Module<Tensor, Tensor>? loaded, module;
        try
        {
            loaded = KeepingGenerator(() => TaskRegistry.Of(description).Load(folder, description));
            module = loaded ?? create(description);
        }
        catch (Exception error) when (error is ArgumentException or JsonException)
        {
            throw new InvalidDataException($"cannot build the model in {folder}: {error.Message}", error);
        }

        try
        {
            DeferredWeights.Allocate(module);
            if (loaded is null) SafeTensors.Load(weights, module);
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
    /// <param name="path">A run directory, model folder or checkpoint. For a language model, also a Hugging Face folder.</param>
    /// <returns>
    /// A predictor for tables, images or texts. That of a language model answers prompts, and its <see cref="Predictor.Score"/> has the
    /// metrics <c>exact_match</c> and <c>chrf</c>. The caller disposes it.
    /// </returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The folder cannot be loaded, or its model does not read data files.</exception>
    public static Predictor LoadPredictor(string path) => LoadPredictor(path, null, CPU);

    /// <summary>Loads a classifier to predict or evaluate the test split of its workload.</summary>
    /// <param name="path">A run directory, its <c>model</c> folder or a checkpoint.</param>
    /// <param name="workload">The workload that was trained. Pass its name as the predictor's data.</param>
    /// <returns>The caller disposes it.</returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The folder cannot be loaded, or does not hold a classifier of it.</exception>
    public static Predictor LoadPredictor(string path, Workload workload)
    {
        ArgumentNullException.ThrowIfNull(workload);
        return LoadPredictor(path, workload, CPU);
    }

    /// <summary>Loads a predictor whose network runs on a device, such as <c>torch.CUDA</c>. Preprocessing runs on the CPU.</summary>
    /// <param name="path">A run directory, its <c>model</c> folder or a checkpoint.</param>
    /// <param name="workload">The workload whose test split to predict; null for a model of your own data.</param>
    /// <param name="device">The device of the network.</param>
    /// <returns>The caller disposes it.</returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The folder cannot be loaded, or its model does not read such data.</exception>
    public static Predictor LoadPredictor(string path, Workload? workload, Device device)
    {
        ArgumentNullException.ThrowIfNull(device);
        if (workload is null && LanguageModelFolder.IsAt(path)) return LanguagePredictor.Load(path, device, dtype: null);

        ModelDescription description = ModelFolder.Describe(path);
        if (workload is not null)
        {
            bool isOfWorkload = description.Architecture.Workload == workload.Name && workload.Language is null;
            return (isOfWorkload ? Load(path, workload) : Load(path)).Into(device, model => new TestSplitPredictor(
                model.Description, workload, (features, target) => ModelScoring.Predict(model.Module, features, target), model));
        }

        if (TaskRegistry.Of(description) is { Traits.PredictsFiles: true } task)
        {
            Predictor predictor = Load(path).Into(device, model => task.CreatePredictor(model.Folder, model.Description, model.Module));
            return OverlapCheck.Attach(predictor, path);
        }

        throw new InvalidDataException(description.Task == ModelTasks.LanguageModel
            ? $"{path} holds a language model that records no tokenizer: run it with TrainedModel.Load and a TextGenerator"
            : $"{path} holds a model of the workload '{description.Architecture.Workload}', which names no input columns: pass that "
                + "name as DATA to test a classifier, or train on your own file with skein train DATA --target COLUMN");
    }

    /// <summary>Returns a predictor for a table model. Disposing it disposes this model.</summary>
    /// <exception cref="InvalidDataException">The model was not trained on a table.</exception>
    public TablePredictor ToTablePredictor() => (TablePredictor)new TableNetworkTask().CreatePredictor(Folder, Description, Module);

    /// <summary>Returns a predictor for an image classifier. Disposing it disposes this model.</summary>
    /// <exception cref="InvalidDataException">The model was not trained on images.</exception>
    public ImagePredictor ToImagePredictor() => new ImageClassificationTask().CreatePredictor(Folder, Description, Module);

    /// <summary>Frees the network.</summary>
    public void Dispose() => Module.Dispose();

    /// <summary>Returns a view of this model with another decision threshold. It shares the network, so do not dispose it.</summary>
    /// <exception cref="ArgumentException">The threshold is not a probability, or there are not two classes.</exception>
    internal TrainedModel DecidingAt(float threshold) => Description.Labels.Count > 0 || Description.Preprocessing?["target"] is not null
        ? new(Folder, Description.WithTarget(Description.ReadTarget().DecidingAt(threshold)), Module)
        : throw DecisionThresholds.Unusable(null);

    // The predictor owns this model, which must not outlive a failure to create it.
    private Predictor Into(Device device, Func<TrainedModel, Predictor> create)
    {
        try
        {
            Module.MoveTo(device);
            return create(this);
        }
        catch
        {
            Dispose();
            throw;
        }
    }

    // Loading must not change the random numbers that the caller's program draws afterwards.
    internal static T KeepingGenerator<T>(Func<T> create)
    {
        using Lock.Scope locked = Core.HostProcess.GeneratorLock.EnterScope();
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

        description.VerifyChecksum(weights);
    }
}
