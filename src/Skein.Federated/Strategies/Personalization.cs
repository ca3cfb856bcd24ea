namespace Skein.Federated.Strategies;

/// <summary>The part of the model that a strategy leaves to each client. Immutable.</summary>
internal sealed class Personalization
{
    internal Personalization(int layers, float proximity)
    {
        Layers = layers;
        Proximity = proximity;
    }

    /// <summary>The number of last layers, the head, that only clients train; 0 if each has a whole second model.</summary>
    public int Layers { get; }

    /// <summary>The weight of the proximal term that pulls that second model towards the global one.</summary>
    public float Proximity { get; }

    /// <summary>Returns the number of values at the end of <see cref="GlobalModel.Read"/> that are not shared.</summary>
    /// <exception cref="ArgumentException">No layer would be shared.</exception>
    public int MeasureHead(GlobalModel model) => model.Personalize(this).HeadLength;
}
