using System.ComponentModel;

namespace Skein.ParameterServer;

/// <content>Members of release 3c5282c.</content>
public readonly partial record struct PullAnswer
{
    /// <summary>Creates the result of a pull from its loss, stop flag and byte count, without a total gradient weight.</summary>
    [Obsolete("Pass the weight too."), EditorBrowsable(EditorBrowsableState.Never)]
    public PullAnswer(double Loss, bool Stop, long BytesReceived)
        : this(Loss, double.NaN, Stop, BytesReceived) { }

    /// <summary>Deconstructs the result of a pull into its loss, stop flag and byte count, omitting the total gradient weight.</summary>
    [Obsolete("Deconstruct the weight too."), EditorBrowsable(EditorBrowsableState.Never)]
    public void Deconstruct(out double loss, out bool stop, out long bytesReceived) =>
        (loss, stop, bytesReceived) = (Loss, Stop, BytesReceived);
}
