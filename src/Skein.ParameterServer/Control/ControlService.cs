using Google.Protobuf.Reflection;
using Grpc.Core;

namespace Skein.ParameterServer.Control;

/// <summary>
/// The gRPC service definition of a coordinator or server, independent of any web server. Host it on the connections of a
/// <see cref="ControlListener"/>, using HTTP/2 without TLS.
/// </summary>
/// <param name="Definition">The service's methods.</param>
/// <param name="Descriptor">Its description, for reflection.</param>
internal sealed record ControlService(ServerServiceDefinition Definition, ServiceDescriptor Descriptor)
{
    /// <summary>The maximum size of a request or response, in bytes.</summary>
    public const int MaximumMessageLength = 4 << 20;
}
