using System.ComponentModel;

// The types of these namespaces are now in Skein.Training. A using directive compiles only if its namespace has a type, and a second
// copy of a moved type would be ambiguous in programs that import both namespaces.
#pragma warning disable IDE0161 // Several namespaces in one file.

namespace Skein.Training.Decentralized
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.Decentralized;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class DecentralizedNamespace;
}

namespace Skein.Training.Embeddings
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.Embeddings;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class EmbeddingsNamespace;
}

namespace Skein.Training.Meshes
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.Meshes;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class MeshesNamespace;
}

namespace Skein.Training.ParameterServers
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.ParameterServers;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class ParameterServersNamespace;
}

namespace Skein.Training.Pipeline
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.Pipeline;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class PipelineNamespace;
}

namespace Skein.Training.TensorParallelism
{
    /// <summary>An empty placeholder type that lets existing code with <c>using Skein.Training.TensorParallelism;</c> compile.</summary>
    [Obsolete("Import Skein.Training instead."), EditorBrowsable(EditorBrowsableState.Never)]
    public static class TensorParallelismNamespace;
}
