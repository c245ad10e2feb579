/** Quorate for Spring Boot: imported configuration, registration, discovery, HTTP by service name, health and ShedLock. */
package quorate.spring;
