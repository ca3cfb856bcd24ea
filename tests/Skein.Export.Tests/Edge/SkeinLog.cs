using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;

namespace Skein.Export.Tests.Edge;

/// <summary>Passes on the messages of served models, and no others.</summary>
internal sealed class SkeinLog(ILogger log) : ILoggerProvider
{
    public ILogger CreateLogger(string categoryName) => categoryName is "Skein.Edge.ServedModel" ? log : NullLogger.Instance;

    public void Dispose()
    {
    }
}
