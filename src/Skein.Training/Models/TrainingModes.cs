using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Records whether each module of a model is in training or evaluation mode, and restores those modes when disposed.</summary>
internal sealed class TrainingModes : IDisposable
{
    // Those that contain others come first, since a module's mode becomes that of its children.
    private readonly (nn.Module Module, bool Training)[] modes;

    private TrainingModes(nn.Module model) =>
        modes = [.. model.modules().Prepend(model).Select(static module => (module, module.training))];

    /// <summary>
    /// Switches all modules to training mode if the model is in evaluation mode; otherwise leaves each module's mode unchanged.
    /// </summary>
    public static TrainingModes Train(nn.Module model)
    {
        var modes = new TrainingModes(model);
        if (!model.training) model.train();
        return modes;
    }

    /// <summary>Puts all modules into evaluation mode. Disposing the result restores their previous modes.</summary>
    public static TrainingModes Evaluate(nn.Module model)
    {
        var modes = new TrainingModes(model);
        model.eval();
        return modes;
    }

    /// <summary>Restores every module's recorded mode.</summary>
    public void Dispose()
    {
        try
        {
            foreach ((nn.Module module, bool training) in modes)
            {
                if (module.training != training) module.train(training);
            }
        }
        catch (ObjectDisposedException)
        {
            // A model that was disposed meanwhile has no modes; the error that its use has led to is what counts.
        }
    }
}
