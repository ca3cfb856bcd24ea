namespace Skein.ParameterServer;

/// <summary>Compresses a slice of a worker's gradient before it is sent. Called once per push, even if the push is resent.</summary>
/// <param name="parameter">The parameter's index in the list passed to Open.</param>
/// <param name="start">The offset of the slice within the parameter.</param>
/// <param name="gradient">The values, which stay as they are.</param>
/// <returns>
/// The payload for a <see cref="GradientDecoder"/>, at most 64 bytes larger than the values; empty to send them uncompressed.
/// </returns>
internal delegate ReadOnlyMemory<byte> GradientEncoder(int parameter, long start, ReadOnlySpan<float> gradient);

/// <summary>Decompresses a payload produced by a <see cref="GradientEncoder"/>.</summary>
/// <param name="payload">The payload received from a worker.</param>
/// <param name="gradient">Receives the decoded values.</param>
/// <exception cref="InvalidDataException">The payload is not valid for this number of values.</exception>
internal delegate void GradientDecoder(ReadOnlySpan<byte> payload, Span<float> gradient);
