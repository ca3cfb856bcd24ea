using System.ComponentModel;

namespace Skein.Training.Compression;

/// <content>Members of release 3c5282c.</content>
public sealed partial record CompressionSpec
{
    private const string UseText = "Use Name and ToString(), which has the method's number.";

    /// <summary>The bits per value of QSGD; 0 for other methods.</summary>
    [Obsolete(UseText), EditorBrowsable(EditorBrowsableState.Never)]
    public int Bits => Name == "qsgd" ? (int)Parameter : 0;

    /// <summary>The fraction of values that top-k and random-k send; 0 for other methods.</summary>
    [Obsolete(UseText), EditorBrowsable(EditorBrowsableState.Never)]
    public double Ratio => Name is "topk" or "randomk" ? Parameter : 0;

    /// <summary>The rank of PowerSGD; 0 for other methods.</summary>
    [Obsolete(UseText), EditorBrowsable(EditorBrowsableState.Never)]
    public int Rank => Name == "powersgd" ? (int)Parameter : 0;
}
