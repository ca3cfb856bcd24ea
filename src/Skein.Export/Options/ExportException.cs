using Skein.Core.Notices;

namespace Skein.Export.Options;

/// <summary>A model cannot be exported, or its export differs from it. No file was written or replaced.</summary>
internal sealed class ExportException : Exception, IRewordable
{
    /// <summary>Creates the exception.</summary>
    public ExportException(ExportFailure failure, string message, Exception? inner = null) : base(message, inner) => Failure = failure;

    /// <summary>Why the export was refused.</summary>
    public ExportFailure Failure { get; }

    Exception IRewordable.WithMessage(string message) => new ExportException(Failure, message, InnerException);
}

/// <summary>The reasons for refusing an export.</summary>
internal enum ExportFailure
{
    /// <summary>The model uses an operator, an argument or a type that has no translation to ONNX.</summary>
    Unsupported,

    /// <summary>C# code reads a tensor's values, to branch on them or to build another tensor, which a trace cannot record.</summary>
    DataDependent,

    /// <summary>The computation depends on the size of a dynamic axis in a way that a graph cannot express, such as a C# loop.</summary>
    SizeDependent,

    /// <summary>ONNX Runtime's results differ from the model's.</summary>
    Mismatch,

    /// <summary>The model has NaN weights, or its forward pass fails on the example.</summary>
    InvalidModel,
}
